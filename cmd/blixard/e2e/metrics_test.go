package e2e

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/client"
)

// scrapeMetrics reads a node's /metrics, and lints them against the conventions of Prometheus.
func (n *Node) scrapeMetrics() map[string]*dto.MetricFamily {
	n.t.Helper()
	c := client.Dial([]string{n.Socket()}, nil)
	defer c.Close()
	r, err := (&http.Client{Transport: c}).Get("http://blixard/metrics")
	if err != nil {
		n.t.Fatal(err)
	}
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	if err != nil || r.StatusCode != http.StatusOK {
		n.t.Fatalf("%s: %v", r.Status, err)
	}
	problems, err := promlint.New(bytes.NewReader(text)).Lint()
	if err != nil {
		n.t.Fatal(err)
	}
	for _, p := range problems {
		n.t.Errorf("%s: %s", p.Metric, p.Text)
	}
	parser := expfmt.NewTextParser(model.LegacyValidation)
	all, err := parser.TextToMetricFamilies(bytes.NewReader(text))
	if err != nil {
		n.t.Fatal(err)
	}
	return all
}

// metricValue returns the value of the series with the given labels (name, value, ...), and whether
// the series exists.
func metricValue(all map[string]*dto.MetricFamily, name string, labels ...string) (float64, bool) {
	want := map[string]string{}
	for i := 0; i < len(labels); i += 2 {
		want[labels[i]] = labels[i+1]
	}
	for _, m := range all[name].GetMetric() {
		found := 0
		for _, l := range m.GetLabel() {
			if want[l.GetName()] == l.GetValue() {
				found++
			}
		}
		if found == len(want) {
			return m.GetGauge().GetValue() + m.GetCounter().GetValue() + float64(m.GetHistogram().GetSampleCount()), true
		}
	}
	return 0, false
}

// A node exports metrics while it runs VMs, and before it has joined a cluster.
func TestMetricsReflectNodeState(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.Node(1)
	c.Must("vm", "create", "busy", "--process", "--memory", "64", "--", "/bin/sh", "-c", "while :; do :; done")
	c.Must("vm", "create", "stuck", "--process", "--memory", "64", "--require", "no=where", "--wait=false", "--", "/bin/true")
	c.Fails(failure.ExitNotFound, nil, "vm", "get", "none")
	busy, _ := c.VM("busy")
	is := func(all map[string]*dto.MetricFamily, least, most float64, name string, labels ...string) {
		t.Helper()
		if v, ok := metricValue(all, name, labels...); !ok || v < least || v > most {
			t.Errorf("%s%v is %v (there: %t), want %v to %v", name, labels, v, ok, least, most)
		}
	}
	first := n.scrapeMetrics()
	is(first, 1, 1, "blixard_build_info", "node", "n1")
	is(first, 1, 1, "blixard_raft_is_leader")
	is(first, 1, 1, "blixard_raft_quorum")
	is(first, 1, 1, "blixard_host_lease_granted")
	is(first, 1, 1, "blixard_nodes", "state", "ready")
	is(first, 1, 1, "blixard_vms", "phase", "running")
	is(first, 0, 0, "blixard_vms", "phase", "unreachable")
	is(first, 1, 1, "blixard_vms_waiting", "reason", "NoHostCan")
	is(first, 0, 0, "blixard_vms_waiting", "reason", "RestoreUnconfirmed")
	is(first, 0, 0, "blixard_restore_unfinished")
	is(first, 64<<20, 64<<20, "blixard_host_allocated_memory_bytes", "node", "n1")
	is(first, 4096<<20, 4096<<20, "blixard_host_capacity_memory_bytes", "node", "n1")
	is(first, 2, 10, "blixard_request_duration_seconds", "method", "CreateVM", "code", "ok")
	is(first, 1, 10, "blixard_request_duration_seconds", "method", "GetVM", "code", "not_found")
	is(first, 1, 64<<20, "blixard_vm_resident_memory_bytes", "vm", "busy", "uid", busy.GetUid())
	is(first, 1, 10, "blixard_vm_processes", "vm", "busy")

	before, _ := metricValue(first, "blixard_vm_cpu_seconds_total", "vm", "busy")
	c.Eventually(30*time.Second, "its cpu time grows", func() error {
		if now, _ := metricValue(n.scrapeMetrics(), "blixard_vm_cpu_seconds_total", "vm", "busy"); now < before+0.1 {
			return io.ErrNoProgress
		}
		return nil
	})
	c.Must("vm", "create", "broken", "--process", "--memory", "64", "--restart", "never", "--wait=false", "--", "/nonexistent")
	follow := c.Command(testContext(t), "events", "-f")
	if err := follow.Start(); err != nil {
		t.Fatal(err)
	}
	// Counters grow with their events.
	grows := func(name string, labels ...string) func() error {
		return func() error {
			was, _ := metricValue(first, name, labels...)
			if now, there := metricValue(n.scrapeMetrics(), name, labels...); !there || now <= was {
				return fmt.Errorf("%s%v is %v (there: %t), and was %v", name, labels, now, there, was)
			}
			return nil
		}
	}
	for _, want := range []func() error{
		grows("blixard_streams_open", "method", "Watch"),
		grows("blixard_events_total", "type", "VMPlaced"),
		grows("blixard_events_total", "type", "VMFailed"),
		grows("blixard_vm_operation_duration_seconds", "operation", "Start", "result", "failed"),
		grows("blixard_raft_proposals_total"),
		grows("blixard_host_lease_renewals_total"),
		grows("blixard_raft_write_duration_seconds"),
	} {
		c.Eventually(30*time.Second, "it is counted", want)
	}
	is(first, 1, 1, "blixard_raft_leader_changes_total")
	is(first, 0, 0, "blixard_raft_proposals_dropped_total")
	is(first, 0, 0, "blixard_raft_snapshots_sent_total")
	is(first, 0, 1e6, "blixard_host_lease_late_renewals_total")
	is(first, 0, 0, "blixard_events_total", "type", "HostFenced")
	is(first, 1, 1, "blixard_events_total", "type", "VMPlaced")
	is(first, 1, 1, "blixard_vm_operation_duration_seconds", "operation", "Build", "result", "ok")
	is(first, 1, 1, "blixard_vm_operation_duration_seconds", "operation", "Start", "result", "ok")
	is(first, 1, 1, "blixard_vm_boot_duration_seconds", "hypervisor", "process")
	_ = follow.Process.Kill()
	_ = follow.Wait()
	c.Eventually(30*time.Second, "a stream that was left is not open", func() error {
		if open, _ := metricValue(n.scrapeMetrics(), "blixard_streams_open", "method", "Watch"); open != 0 {
			return fmt.Errorf("%v are", open)
		}
		return grows("blixard_streams_ended_total", "method", "Watch", "code", "canceled")()
	})
	c.Must("vm", "delete", "-y", "busy")
	after := n.scrapeMetrics()
	if _, ok := metricValue(after, "blixard_vm_cpu_seconds_total", "uid", busy.GetUid()); ok {
		t.Error("a VM that is gone is still shown")
	}
	is(after, 0, 0, "blixard_vms", "phase", daemon.PhaseLabel(logv1.Phase_PHASE_RUNNING.String()))

	lone := c.Add()
	lone.Start().Await()
	outside := lone.scrapeMetrics()
	is(outside, 0, 0, "blixard_cluster_member")
	if _, ok := outside["blixard_raft_term"]; ok {
		t.Error("a node in no cluster has a term")
	}
}
