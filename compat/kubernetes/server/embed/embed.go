// Package embed starts `kiva etcd` for tests that expect an etcd within their process. It has the
// names that those of Kubernetes use.
package embed

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

// Config has the settings of a member. Those without a flag in StartEtcd are ignored.
type Config struct {
	Name, Dir, InitialCluster             string
	ListenPeerUrls, AdvertisePeerUrls     []url.URL
	ListenClientUrls, AdvertiseClientUrls []url.URL
	WatchProgressNotifyInterval           time.Duration
	UnsafeNoFsync                         bool
	ZapLoggerBuilder                      any
	ClientTLSInfo                         plaintext
}

type plaintext struct{}

func (plaintext) ClientConfig() (*tls.Config, error) { return nil, nil }

func NewConfig() *Config { return &Config{Name: "default"} }

func NewZapLoggerBuilder(logger any) any { return logger }

func (c *Config) InitialClusterFromName(name string) string {
	return name + "=" + c.AdvertisePeerUrls[0].String()
}

// Etcd is the process of a member.
type Etcd struct {
	Server  *Etcd
	url     string
	process *os.Process
	ready   chan struct{}
	ended   chan struct{}
	failure chan error
}

// StartEtcd starts the binary that KIVA_BIN names.
func StartEtcd(c *Config) (*Etcd, error) {
	command := exec.Command(os.Getenv("KIVA_BIN"), "etcd",
		"--name", c.Name,
		"--data-dir", c.Dir,
		"--initial-cluster", c.InitialCluster,
		"--listen-peer-urls", c.ListenPeerUrls[0].String(),
		"--listen-client-urls", c.ListenClientUrls[0].String(),
		"--watch-progress-notify-interval", c.WatchProgressNotifyInterval.String())
	output, err := command.StderrPipe()
	if err == nil {
		err = command.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("cannot start KIVA_BIN: %w", err)
	}
	e := &Etcd{
		url:     c.AdvertiseClientUrls[0].String(),
		process: command.Process,
		ready:   make(chan struct{}),
		ended:   make(chan struct{}),
		failure: make(chan error, 1),
	}
	e.Server = e
	go func() {
		var log strings.Builder
		for lines := bufio.NewScanner(output); lines.Scan(); {
			fmt.Fprintln(&log, lines.Text())
			if strings.Contains(lines.Text(), "ready to serve client requests") {
				close(e.ready)
			}
		}
		if err := command.Wait(); err != nil {
			e.failure <- fmt.Errorf("kiva etcd: %w\n%s", err, log.String())
		}
		close(e.failure)
		close(e.ended)
	}()
	return e, nil
}

func (e *Etcd) ReadyNotify() <-chan struct{} { return e.ready }
func (e *Etcd) Err() <-chan error            { return e.failure }
func (e *Etcd) Cluster() *Etcd               { return e }
func (e *Etcd) ClientURLs() []string         { return []string{e.url} }
func (e *Etcd) Stop()                        { e.Close() }

// Close stops the member and waits for its end.
func (e *Etcd) Close() {
	_ = e.process.Signal(syscall.SIGTERM)
	<-e.ended
}
