package etcd

import (
	"context"
	"encoding/json"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
)

// TestRobustness runs etcd's traffic through the loss of a leader, and then etcd's validators.
func TestRobustness(t *testing.T) {
	for _, scenario := range []struct {
		name    string
		traffic traffic.Traffic
		fault   func(*testing.T, *e2e.EtcdProcessCluster)
	}{
		{"EtcdKill", traffic.EtcdPutDeleteLease, killLeader},
		{"EtcdPause", traffic.EtcdPut, pauseLeader},
		{"KubernetesKill", traffic.Kubernetes, killLeader},
		{"KubernetesPause", traffic.KubernetesCreateDelete, pauseLeader},
	} {
		t.Run(scenario.name, func(t *testing.T) {
			cluster := startCluster(t, 3)
			reports := record(t, cluster, scenario.traffic, func() { scenario.fault(t, cluster) })
			persisted := persistedRequests(t, reports)
			t.Logf("%d persisted requests", len(persisted))
			config := validate.Config{ExpectRevisionUnique: scenario.traffic.ExpectUniqueRevision()}
			validate.ValidateAndReturnVisualize(t, zap.NewNop(), config, reports, persisted, 5*time.Minute)
		})
	}
}

// record returns all requests and watch responses of the clients.
func record(
	t *testing.T, cluster *e2e.EtcdProcessCluster, kind traffic.Traffic, fault func(),
) []report.ClientReport {
	start, ids := time.Now(), identity.NewIDProvider()
	injected, lastRevision := make(chan report.FailpointInjection, 1), make(chan int64, 1)
	watched := make(chan []report.ClientReport, 1)
	go func() {
		defer close(injected)
		time.Sleep(2 * time.Second)
		begin := time.Since(start)
		fault()
		end := time.Since(start)
		time.Sleep(2 * time.Second)
		injected <- report.FailpointInjection{Start: begin, End: end}
	}()
	go func() {
		defer close(watched)
		config := client.WatchConfig{RequestProgress: true}
		watched <- client.CollectClusterWatchEvents(t.Context(), t, cluster, lastRevision, config, start, ids)
	}()
	profile := traffic.LowTraffic
	// The rate depends on the machine; persistedRequests demands a number of revisions instead.
	profile.MinimalQPS = 0
	reports := traffic.SimulateTraffic(t.Context(), t, zap.NewNop(), cluster, profile, lenient{kind}, injected, start, ids)
	_, _, last := writesOf(reports)
	lastRevision <- last
	return append(reports, <-watched...)
}

// lenient restarts the compactions of a traffic. They choose a random revision up to the status of
// any member, and panic if that member is behind.
type lenient struct{ traffic.Traffic }

func (l lenient) RunCompactLoop(
	ctx context.Context, c *client.RecordingClient, period time.Duration, finish <-chan struct{},
) {
	defer func() {
		if reason := recover(); reason == "invalid argument to Int63n" {
			l.RunCompactLoop(ctx, c, period, finish)
		} else if reason != nil {
			panic(reason)
		}
	}()
	l.Traffic.RunCompactLoop(ctx, c, period, finish)
}

// writesOf returns the acknowledged writes by the revision of their response, those with an unknown
// outcome, and the highest revision.
func writesOf(reports []report.ClientReport) (map[int64][]model.EtcdRequest, []model.EtcdRequest, int64) {
	acknowledged, unknown, last := map[int64][]model.EtcdRequest{}, []model.EtcdRequest{}, int64(0)
	for _, client := range reports {
		for _, operation := range client.KeyValue {
			request := operation.Input.(model.EtcdRequest)
			response := operation.Output.(model.MaybeEtcdResponse)
			switch {
			case request.IsRead() || request.Type == model.Compact:
			case response.Error != "":
				unknown = append(unknown, request)
			default:
				acknowledged[response.Revision] = append(acknowledged[response.Revision], request)
				last = max(last, response.Revision)
			}
		}
	}
	return acknowledged, unknown, last
}

// persistedRequests returns the writes in the order of their execution. etcd's tests read them from
// its log; that of Kiva has only their effects. So each revision gets the request that, in etcd's
// model, causes the events that were watched. The test fails if there is none.
func persistedRequests(t *testing.T, reports []report.ClientReport) (persisted []model.EtcdRequest) {
	acknowledged, unknown, last := writesOf(reports)
	require.Greater(t, last, int64(50), "too few writes to validate")
	events := eventsOf(reports)
	var state model.EtcdState
	require.NoError(t, json.Unmarshal([]byte(model.DeterministicModel.Init().(string)), &state))
	execute := func(request model.EtcdRequest) {
		state, _ = state.Step(request)
		persisted = append(persisted, request)
	}
	for revision := int64(1); revision <= last; revision++ {
		explains := func(request model.EtcdRequest) bool {
			next, _ := state.Step(request)
			return next.Revision == revision && agrees(state, next, events[revision])
		}
		answered := acknowledged[revision]
		if at := slices.IndexFunc(answered, explains); revision == 1 {
			// The empty store.
		} else if at >= 0 {
			execute(answered[at])
			answered = slices.Delete(answered, at, at+1)
		} else {
			at = slices.IndexFunc(unknown, explains)
			require.GreaterOrEqual(t, at, 0, "no request explains revision %d: %v", revision, events[revision])
			execute(unknown[at])
			unknown = slices.Delete(unknown, at, at+1)
		}
		for _, request := range answered {
			if request.Type == model.LeaseGrant || request.Type == model.LeaseRevoke {
				execute(request)
			}
		}
	}
	return persisted
}

func eventsOf(reports []report.ClientReport) map[int64][]model.Event {
	events := map[int64][]model.Event{}
	for _, client := range reports {
		for _, watch := range client.Watch {
			for _, response := range watch.Responses {
				for _, event := range response.Events {
					events[event.Revision] = append(events[event.Revision], event.Event)
				}
			}
		}
	}
	return events
}

// agrees returns true if a step of the model has these events, among others.
func agrees(before, after model.EtcdState, events []model.Event) bool {
	return !slices.ContainsFunc(events, func(event model.Event) bool {
		_, existed := before.KeyValues[event.Key]
		written, exists := after.KeyValues[event.Key]
		if event.Type == model.DeleteOperation {
			return !existed || exists
		}
		return written.Value != event.Value || written.ModRevision != after.Revision
	})
}
