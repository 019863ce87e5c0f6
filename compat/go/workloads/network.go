// What stands between etcd's clients and the server.

package main

import (
	"context"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"sync"

	. "kiva/compat/checks"
)

// startMultiplexer starts a proxy that sends the calls of all its clients over one connection, as
// Traefik and Envoy do; nginx opens one per call. Returns its address.
func startMultiplexer(target string) string {
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	proxy := &httputil.ReverseProxy{Rewrite: func(request *httputil.ProxyRequest) {
		request.SetURL(&url.URL{Scheme: "http", Host: target})
		// Go 1.26 wraps the body so that it cannot be closed. The server's reset of a stream would
		// then not reach a client that sends nothing.
		request.Out.Body = request.In.Body
	}}
	proxy.ErrorLog = log.New(io.Discard, "", 0)
	proxy.FlushInterval = -1
	proxy.Transport = &http.Transport{
		Protocols:       &protocols,
		MaxConnsPerHost: 1,
		// The default of 4 MiB would hide that much of each unread stream from the server.
		HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: 256 << 10},
	}
	listener := OK(net.Listen("tcp", "127.0.0.1:0"))
	// NB: a client's calls share a window of 1 MiB, so those that the server does not read block
	// its others.
	server := http.Server{Handler: proxy, Protocols: &protocols}
	go server.Serve(listener)
	return listener.Addr().String()
}

// freezer dials connections that read nothing while it is locked, like those of a stopped process.
type freezer struct{ sync.RWMutex }

type freezable struct {
	net.Conn
	freezer *freezer
}

func (f *freezer) dial(ctx context.Context, address string) (net.Conn, error) {
	connection, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return freezable{connection, f}, nil
}

func (c freezable) Read(buffer []byte) (int, error) {
	c.freezer.RLock()
	c.freezer.RUnlock()
	return c.Conn.Read(buffer)
}
