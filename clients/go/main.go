// A serializable transaction on Kiva's gRPC service, with generated stubs.
//
// Usage: go generate && go run . ADDRESS
package main

//go:generate go run ./generate ../../crates/proto/proto/kivatxnpb.proto

import (
	"context"
	"fmt"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	pb "kiva/kivatxnpb"
)

// book gives a room to a guest if it is free, and reports whether it was.
func book(ctx context.Context, kiva pb.TxnClient, room, guest string) (bool, error) {
	bookings := &pb.Range{Prefix: []byte(room)}
	key := []byte(room + guest)
	var retry []byte
	for {
		// With the token of a conflict, this waits for its turn among the rivals.
		begun, err := kiva.Begin(ctx, &pb.BeginRequest{Retry: retry})
		if err != nil {
			return false, err
		}
		page, err := kiva.Scan(ctx, &pb.ScanRequest{StartTs: begun.StartTs, Range: bookings, Limit: 1})
		if err != nil || len(page.Pairs) > 0 {
			if retry != nil {
				// An empty commit lets the rivals go on. If it fails, they wait a few seconds.
				_, _ = kiva.Commit(ctx, &pb.CommitRequest{Retry: retry})
			}
			return false, err
		}

		var trailer metadata.MD
		_, err = kiva.Commit(ctx, &pb.CommitRequest{
			StartTs:   begun.StartTs,
			Mutations: []*pb.Mutation{{Op: pb.Mutation_PUT, Key: key, Value: []byte("booked")}},
			// Without its reads the transaction has snapshot isolation, and several guests get the room.
			ReadRanges: []*pb.Range{bookings},
			Retry:      retry,
		}, grpc.Trailer(&trailer))
		if err == nil {
			return true, nil
		}
		switch first(trailer, "kiva-code") {
		case "conflict":
			retry = []byte(first(trailer, "kiva-retry-bin"))
		case "unavailable":
			// Not committed: start again.
		case "unknown", "":
			// It may be committed, so it must not be sent again.
			outcome, err := kiva.Settle(ctx, &pb.SettleRequest{StartTs: begun.StartTs, Key: key})
			if err != nil {
				return false, fmt.Errorf("transaction %d may be committed: %w", begun.StartTs, err)
			}
			if outcome.Committed {
				return true, nil
			}
		default:
			return false, err
		}
	}
}

func first(trailer metadata.MD, name string) string {
	if values := trailer.Get(name); len(values) > 0 {
		return values[0]
	}
	return ""
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("expected the address of a scheduler member or a store")
	}
	// With WaitForReady, calls wait for a broken connection to come back.
	connection, err := grpc.NewClient(os.Args[1],
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.WaitForReady(true)))
	if err != nil {
		log.Fatal(err)
	}
	defer connection.Close()
	kiva := pb.NewTxnClient(connection)
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()

	room := fmt.Sprintf("hotel/%d/", time.Now().UnixNano())
	guests := []string{"ann", "bob", "cy", "di"}
	var booked atomic.Int32
	var group sync.WaitGroup
	for _, guest := range guests {
		group.Go(func() {
			isBooked, err := book(ctx, kiva, room, guest)
			if err != nil {
				log.Fatal(err)
			}
			if isBooked {
				booked.Add(1)
			}
		})
	}
	group.Wait()
	fmt.Printf("%d of %d guests got the room\n", booked.Load(), len(guests))
}
