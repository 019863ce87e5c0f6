// Runs gRPC's interoperability cases from grpc-go's client to its server, through the proxy whose
// path is the argument. Cases for credentials and load balancing are left out.
package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"os/exec"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/interop"
	pb "google.golang.org/grpc/interop/grpc_testing"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	listener, server := must(net.Listen("tcp", "127.0.0.1:0")), grpc.NewServer()
	pb.RegisterTestServiceServer(server, interop.NewTestServer())
	go server.Serve(listener)

	proxy := exec.Command(os.Args[1], listener.Addr().String())
	// A failed case ends this process at once.
	proxy.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	output, address := must(proxy.StdoutPipe()), ""
	must(proxy, proxy.Start())
	must(fmt.Fscanln(output, &address))

	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	connection := must(grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials())))
	cases := []func(context.Context, pb.TestServiceClient, ...grpc.CallOption){
		interop.DoEmptyUnaryCall, interop.DoLargeUnaryCall, interop.DoClientStreaming,
		interop.DoServerStreaming, interop.DoPingPong, interop.DoEmptyStream,
		interop.DoTimeoutOnSleepingServer, interop.DoCancelAfterBegin,
		interop.DoCancelAfterFirstResponse, interop.DoCustomMetadata,
		interop.DoStatusCodeAndMessage, interop.DoSpecialStatusMessage,
	}
	// More rounds than the proxy has streams, so that a leaked one shows.
	for range 20 {
		for _, run := range cases {
			run(ctx, pb.NewTestServiceClient(connection))
		}
		interop.DoUnimplementedMethod(ctx, connection)
		interop.DoUnimplementedService(ctx, pb.NewUnimplementedServiceClient(connection))
	}
	fmt.Printf("grpc: %d passed, 0 failed\n", len(cases)+2)
}
