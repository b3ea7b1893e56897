package daemon

import (
	"context"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/backend"
)

// metrics serves /metrics in Prometheus's text format. Except for those in counted, values are read
// at each scrape.
//
// Each server reports the whole cluster from its own copy of the state, so queries should use one
// server or the maximum. A host reports its own VMs.
type metrics struct {
	*eventMetrics
	d       *daemon
	handler http.Handler
	survey  backend.Survey
}

// descriptions describes all series that are read at a scrape.
var descriptions []*prometheus.Desc

func newDesc(name, help string, labels ...string) *prometheus.Desc {
	d := prometheus.NewDesc("blixard_"+name, help, labels, nil)
	descriptions = append(descriptions, d)
	return d
}

var (
	descInfo    = newDesc("build_info", "Always 1. The labels are the version of Blixard and the name of this node.", "version", "node")
	descMember  = newDesc("cluster_member", "1 if this node is in a cluster.")
	descQuorum  = newDesc("raft_quorum", "1 if this server has a leader.")
	descLeads   = newDesc("raft_leads", "1 if this server is the leader.")
	descTerm    = newDesc("raft_term", "Current Raft term.")
	descCommit  = newDesc("raft_commit_index", "Index of the last log entry that this server knows to be committed.")
	descApplied = newDesc("raft_applied_index", "Index of the last log entry that this server has applied.")
	descLease   = newDesc("host_lease_granted", "1 if this host has a lease.")

	descExpiry = newDesc("certificate_expiry_timestamp_seconds", "When the certificate of this node, or of the CA, expires.", "certificate")

	descLeaders  = newDesc("raft_leader_changes_total", "Changes of the leader that this server has seen.")
	descProposed = newDesc("raft_proposals_total", "Log entries that this server has proposed as the leader.")
	descDropped  = newDesc("raft_proposals_dropped_total", "Log entries that this server has proposed as the leader, and that Raft rejected.")
	descRenewals = newDesc("host_lease_renewals_total", "Renewals of this host's lease.")
	descLate     = newDesc("host_lease_late_renewals_total", "Renewals of this host's lease after more than half of it had passed.")

	descRestore = newDesc("restore_unfinished", "1 if the cluster was restored, and a step of the restore waits for an admin.")
	descNodes   = newDesc("nodes", "Hosts by state.", "state")
	descVMs     = newDesc("vms", "VMs by phase.", "phase")
	descWaiting = newDesc("vms_waiting", "VMs that should run but have no host, by reason.", "reason")
	descFailing = newDesc("vm_failures", "Consecutive failures of a VM. VMs without failures are not listed.", "vm", "node")
	descCap     = newDesc("host_capacity", "Capacity of a host: vCPUs (multiplied by the overcommit), and bytes of memory and disk.", "node", "resource")
	descUsed    = newDesc("host_allocated", "Capacity of a host that is reserved for VMs.", "node", "resource")

	descCPU     = newDesc("vm_cpu_seconds_total", "CPU time (user and system) used by a VM on this host.", "vm", "uid")
	descMemory  = newDesc("vm_resident_memory_bytes", "Resident memory of a VM on this host.", "vm", "uid")
	descRead    = newDesc("vm_storage_read_bytes_total", "Bytes read from storage by a VM on this host.", "vm", "uid")
	descWritten = newDesc("vm_storage_written_bytes_total", "Bytes written to storage by a VM on this host.", "vm", "uid")
	descDiskR   = newDesc("vm_disk_read_bytes_total", "Bytes that a guest on this host has read from its disks, if its hypervisor reports them.", "vm", "uid")
	descDiskW   = newDesc("vm_disk_written_bytes_total", "Bytes that a guest on this host has written to its disks, if its hypervisor reports them.", "vm",
		"uid")
	descNetR     = newDesc("vm_network_received_bytes_total", "Bytes that a guest on this host has received on cluster networks.", "vm", "uid")
	descNetS     = newDesc("vm_network_sent_bytes_total", "Bytes that a guest on this host has sent on cluster networks.", "vm", "uid")
	descOrphaned = newDesc("host_orphaned_disk_bytes", "Disk space used by orphaned disks on this host. No VM uses them, and no user has deleted them.")
	descProcs    = newDesc("vm_processes", "Processes of a VM on this host.", "vm", "uid")
)

func newMetrics(d *daemon) *metrics {
	m := &metrics{eventMetrics: newEventMetrics(), d: d}
	r := prometheus.NewRegistry()
	r.MustRegister(append(m.collectors(), m, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))...)
	m.handler = promhttp.HandlerFor(r, promhttp.HandlerOpts{ErrorLog: slog.NewLogLogger(d.log.Handler(), slog.LevelWarn),
		ErrorHandling: promhttp.ContinueOnError})
	return m
}

func codeOf(err error) string {
	if err == nil {
		return "ok"
	}
	return connect.CodeOf(err).String()
}

// Describe implements prometheus.Collector, and sends nothing, because the series depend on the
// node's roles.
func (m *metrics) Describe(chan<- *prometheus.Desc) {}

// Collect sends the daemon's current metrics to Prometheus. Most exist only while the node is in a cluster.
func (m *metrics) Collect(out chan<- prometheus.Metric) {
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	count := func(d *prometheus.Desc, n uint64) {
		out <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(n))
	}
	yes := func(b bool) float64 {
		if b {
			return 1
		}
		return 0
	}
	gauge(descInfo, 1, m.d.cfg.Version, m.d.self.Name)
	st := m.d.Status()
	gauge(descMember, yes(st.Identity.ClusterID != ""))
	if st.Identity.ClusterID == "" {
		return
	}
	if ca := m.d.tls.CA(); ca != nil {
		gauge(descExpiry, float64(m.d.tls.Certificate().NotAfter.Unix()), "node")
		gauge(descExpiry, float64(ca.NotAfter.Unix()), "ca")
	}
	if st.Identity.Host {
		gauge(descLease, yes(st.Granted))
		count(descRenewals, st.Counts.Renewals)
		count(descLate, st.Counts.Late)
	}
	var view *cluster.State
	if st.Identity.Server {
		gauge(descQuorum, yes(st.Quorum))
		gauge(descLeads, yes(st.Leading))
		gauge(descTerm, float64(st.Term))
		gauge(descCommit, float64(st.Committed))
		gauge(descApplied, float64(st.Applied))
		count(descLeaders, st.Counts.LeaderChanges)
		count(descProposed, st.Counts.Proposed)
		count(descDropped, st.Counts.Dropped)
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		if view, _ = m.d.Read(ctx, true); view != nil {
			collectState(view, gauge)
			collectCopies(view, gauge)
			collectSurvey(m.survey.Latest(ctx, view), gauge)
		}
	}
	m.collectHost(view, out)
}

// collectState reports the hosts and VMs in a server's copy of the state.
func collectState(view *cluster.State, gauge func(*prometheus.Desc, float64, ...string)) {
	overcommit := float64(view.Settings().GetVcpuOvercommitMilli()) / 1000
	states := map[string]int{"ready": 0, "cordoned": 0, "suspect": 0, "lost": 0, "joining": 0}
	view.Nodes(func(n *logv1.Node) bool {
		if n.Host == nil {
			return true
		}
		states[hostState(n)]++
		c := n.Host.GetFacts().GetCapacity()
		a := n.Host.GetAllocated()
		for resource, v := range map[string][2]float64{
			"vcpus":        {float64(c.GetVcpus()) * overcommit, float64(a.GetVcpus())},
			"memory_bytes": {float64(c.GetMemoryMib() << 20), float64(a.GetMemoryMib() << 20)},
			"disk_bytes":   {float64(c.GetDiskMib() << 20), float64(a.GetDiskMib() << 20)},
		} {
			gauge(descCap, v[0], n.Name, resource)
			gauge(descUsed, v[1], n.Name, resource)
		}
		return true
	})
	for state, n := range states {
		gauge(descNodes, float64(n), state)
	}

	isRestoring := 0.0
	if view.AwaitsReview() || view.AwaitsConfirmation() || view.HasSearchedVolumes() {
		isRestoring = 1
	}
	gauge(descRestore, isRestoring)

	phases := map[string]int{}
	waiting := map[vocab.VMReason]int{vocab.NoHostFits: 0, vocab.NoHostCan: 0, vocab.RestoreUnconfirmed: 0, vocab.DisksSearched: 0}
	for _, name := range logv1.Phase_name {
		if name != "PHASE_UNSPECIFIED" {
			phases[PhaseLabel(name)] = 0
		}
	}
	view.VMs("", func(vm *logv1.VM) bool {
		vm = view.Shown(vm)
		st := vm.GetStatus()
		phases[PhaseLabel(st.GetPhase().String())]++
		if record.NeedsHost(vm) {
			waiting[vocab.ReasonOf(st)]++
		}
		if st.GetFailures() > 0 {
			gauge(descFailing, float64(st.GetFailures()), vm.Name, vm.GetPlacement().GetNode())
		}
		return true
	})
	for phase, n := range phases {
		gauge(descVMs, float64(n), phase)
	}
	for reason, n := range waiting {
		gauge(descWaiting, float64(n), string(reason))
	}
}

func PhaseLabel(name string) string { return strings.ToLower(strings.TrimPrefix(name, "PHASE_")) }

// hostState returns the value of the label "state" for a host.
func hostState(n *logv1.Node) string {
	switch h := n.Host; {
	case h.EpochState == logv1.EpochState_EPOCH_STATE_UNSPECIFIED:
		return "joining"
	case n.Lost, h.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE:
		return "lost"
	case h.Suspect:
		return "suspect"
	case n.Cordoned:
		return "cordoned"
	}
	return "ready"
}

// collectHost reports the resource usage of the VMs on this host. Their names are empty if view is
// nil.
func (m *metrics) collectHost(view *cluster.State, out chan<- prometheus.Metric) {
	live := m.d.live.Load()
	if live == nil || live.host == nil {
		return
	}
	if left, err := live.host.ListOrphans(); err == nil {
		bytes := uint64(0)
		for _, d := range left {
			bytes += d.SizeBytes
		}
		out <- prometheus.MustNewConstMetric(descOrphaned, prometheus.GaugeValue, float64(bytes))
	}
	for _, u := range live.host.Usage() {
		name := ""
		if view != nil {
			if vm := view.VMByUID(u.UID); vm != nil {
				name = vm.Name
			}
		}
		put := func(d *prometheus.Desc, t prometheus.ValueType, v float64) {
			out <- prometheus.MustNewConstMetric(d, t, v, name, u.UID)
		}
		put(descCPU, prometheus.CounterValue, u.CPUSeconds)
		put(descMemory, prometheus.GaugeValue, float64(u.MemoryBytes))
		put(descRead, prometheus.CounterValue, float64(u.ReadBytes))
		put(descWritten, prometheus.CounterValue, float64(u.WrittenBytes))
		if u.Disks {
			put(descDiskR, prometheus.CounterValue, float64(u.DiskRead))
			put(descDiskW, prometheus.CounterValue, float64(u.DiskWritten))
		}
		put(descNetR, prometheus.CounterValue, float64(u.Received))
		put(descNetS, prometheus.CounterValue, float64(u.Sent))
		put(descProcs, prometheus.GaugeValue, float64(u.Processes))
	}
}
