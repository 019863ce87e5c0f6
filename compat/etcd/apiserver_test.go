package etcd

import (
	"bufio"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
)

const objects = 2000

// TestAPIServer drives kube-apiserver with kubectl while the leader is killed again and again. It
// takes up to ten minutes, because the first consistency check is due after five or more.
func TestAPIServer(t *testing.T) {
	if _, err := exec.LookPath("kube-apiserver"); err != nil {
		t.Skip("requires kube-apiserver and kubectl 1.34 in PATH")
	}
	cluster := startCluster(t, 3)
	api := startAPIServer(t, cluster.EndpointsGRPC())
	api.retry("", "create", "namespace", "load")
	events := api.watch()

	done, kills := make(chan struct{}), make(chan int, 1)
	go func() {
		defer close(kills)
		for count := 0; ; count++ {
			select {
			case <-done:
				kills <- count
				return
			case <-time.After(4 * time.Second):
				killLeader(t, cluster)
			}
		}
	}()
	for _, phase := range []string{"ADDED created", "MODIFIED edited"} {
		value := strings.Fields(phase)[1]
		api.retry(configMaps(value), "apply", "--server-side", "--validate=false", "--filename=-")
		listed := api.retry("", "get", "configmaps", "--chunk-size=50", "--output="+format)
		require.Equal(t, objects, strings.Count(listed, value))
		expectEvents(t, events, phase)
	}
	api.retry("", "delete", "--raw=/api/v1/namespaces/load/configmaps")
	expectEvents(t, events, "DELETED edited")
	require.Empty(t, api.retry("", "get", "configmaps", "--output=name"))
	api.retry(configMaps("kept"), "apply", "--server-side", "--validate=false", "--filename=-")
	expectEvents(t, events, "ADDED kept")

	checked := `apiserver_storage_consistency_checks_total{group="",resource="configmaps",status="success"}`
	var metrics string
	require.Eventually(t, func() bool {
		metrics = api.retry("", "get", "--raw=/metrics")
		return strings.Contains(metrics, checked)
	}, 20*time.Minute, 20*time.Second)
	close(done)
	require.NotRegexp(t, `consistency_checks_total.*status="failure"`, metrics)
	successes := regexp.MustCompile(`consistency_checks_total.*status="success"`).FindAllString(metrics, -1)
	t.Logf("%d leaders killed, %d resources consistent", <-kills, len(successes))
}

// TestAPIServerWithTLS has certificates on all ports, as kubeadm sets them up.
func TestAPIServerWithTLS(t *testing.T) {
	if _, err := exec.LookPath("kube-apiserver"); err != nil {
		t.Skip("requires kube-apiserver and kubectl 1.34 in PATH")
	}
	cluster := startCluster(t, 3, e2e.WithIsPeerTLS(true),
		e2e.WithClientConnType(e2e.ClientTLS), e2e.WithClientCertAuthority(true))
	api := startAPIServer(t, cluster.EndpointsGRPC(), "--etcd-cafile="+e2e.CaPath,
		"--etcd-certfile="+e2e.CertPath, "--etcd-keyfile="+e2e.PrivateKeyPath)
	api.retry("", "create", "namespace", "load")
	api.retry("", "create", "configmap", "before", "--from-literal=value=1")
	killLeader(t, cluster)
	api.retry("", "create", "configmap", "after", "--from-literal=value=2")
	require.Equal(t, "2\n1\n", api.retry("", "get", "configmaps", "--output="+format))
}

const format = `jsonpath={range .items[*]}{.data.value}{"\n"}{end}`

func configMaps(value string) string {
	var text strings.Builder
	for number := range objects {
		fmt.Fprintf(&text, `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"m%d"},`+
			`"data":{"value":%q}}`+"\n", number, value)
	}
	return text.String()
}

// expectEvents takes one event for each object, none twice.
func expectEvents(t *testing.T, events <-chan string, kind string) {
	seen := map[string]bool{}
	for len(seen) < objects {
		select {
		case event := <-events:
			require.True(t, strings.HasPrefix(event, kind) && !seen[event], "%q instead of %s", event, kind)
			seen[event] = true
		case <-time.After(time.Minute):
			t.Fatalf("only %d events %s", len(seen), kind)
		}
	}
}

type apiServer struct {
	t         *testing.T
	directory string
	port      int
}

func startAPIServer(t *testing.T, endpoints []string, flags ...string) apiServer {
	api := apiServer{t, t.TempDir(), freePort()}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	encoded, err := x509.MarshalECPrivateKey(key)
	require.NoError(t, err)
	keyFile := api.write("key.pem", pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: encoded}))
	server := exec.CommandContext(t.Context(), "kube-apiserver",
		"--etcd-servers="+strings.Join(endpoints, ","),
		"--etcd-compaction-interval=20s",
		"--cert-dir="+api.directory,
		"--bind-address=127.0.0.1",
		"--advertise-address=127.0.0.1",
		"--endpoint-reconciler-type=none",
		fmt.Sprintf("--secure-port=%d", api.port),
		"--token-auth-file="+api.write("tokens.csv", []byte(`secret,admin,1,"system:masters"`)),
		"--authorization-mode=RBAC",
		"--service-cluster-ip-range=10.0.0.0/24",
		"--service-account-issuer=https://127.0.0.1",
		"--service-account-key-file="+keyFile,
		"--service-account-signing-key-file="+keyFile)
	server.Args = append(server.Args, flags...)
	var log strings.Builder
	server.Stderr = &log
	require.NoError(t, server.Start())
	t.Cleanup(func() {
		_ = server.Wait()
		if t.Failed() {
			t.Log(log.String()[max(0, log.Len()-8000):])
		}
	})
	api.retry("", "get", "--raw=/readyz")
	return api
}

func (api apiServer) write(name string, content []byte) string {
	path := filepath.Join(api.directory, name)
	require.NoError(api.t, os.WriteFile(path, content, 0o600))
	return path
}

func (api apiServer) kubectl(arguments ...string) *exec.Cmd {
	return exec.CommandContext(api.t.Context(), "kubectl", append(arguments,
		fmt.Sprintf("--server=https://127.0.0.1:%d", api.port),
		"--kubeconfig="+os.DevNull,
		"--cache-dir="+api.directory,
		"--token=secret",
		"--insecure-skip-tls-verify",
		"--namespace=load")...)
}

// retry runs kubectl until it succeeds: a write that meets a kill has an unknown outcome. Only the
// objects that kubectl has not confirmed are sent again.
func (api apiServer) retry(input string, arguments ...string) string {
	for attempt := 1; ; attempt++ {
		var errors strings.Builder
		command := api.kubectl(arguments...)
		command.Stdin, command.Stderr = strings.NewReader(input), &errors
		output, err := command.Output()
		if err == nil {
			return string(output)
		}
		require.Less(api.t, attempt, 120, "kubectl %v: %s", arguments, errors.String())
		var rest strings.Builder
		for line := range strings.Lines(input) {
			name := regexp.MustCompile(`m\d+`).FindString(line)
			if !strings.Contains(string(output), "configmap/"+name+" ") {
				rest.WriteString(line)
			}
		}
		input = rest.String()
		time.Sleep(500 * time.Millisecond)
	}
}

// watch returns the events of the config maps, as "TYPE VALUE NAME".
func (api apiServer) watch() <-chan string {
	command := api.kubectl("get", "configmaps", "--watch", "--output-watch-events",
		`--output=jsonpath={.type} {.object.data.value} {.object.metadata.name}{"\n"}`)
	output, err := command.StdoutPipe()
	require.NoError(api.t, err)
	require.NoError(api.t, command.Start())
	events := make(chan string, 4*objects)
	go func() {
		defer close(events)
		for lines := bufio.NewScanner(output); lines.Scan(); {
			events <- lines.Text()
		}
		_ = command.Wait()
	}()
	return events
}
