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
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// metrics is what /metrics shows, in Prometheus' text format. What can be looked up
// is looked up when somebody asks; only requests are counted as they come.
//
// Each server shows the whole cluster as its own copy of the state has it, so take
// cluster series from one server, or their max; a host shows the VMs that live there.
type metrics struct {
	*counted
	d       *daemon
	handler http.Handler
}

// Descriptions are those of all series that are looked up.
var Descriptions []*prometheus.Desc

func describe(name, help string, labels ...string) *prometheus.Desc {
	d := prometheus.NewDesc("blixard_"+name, help, labels, nil)
	Descriptions = append(Descriptions, d)
	return d
}

var (
	descInfo    = describe("build_info", "Always 1. The labels are the version of Blixard and the name of this node.", "version", "node")
	descMember  = describe("cluster_member", "1 if this node is in a cluster.")
	descQuorum  = describe("raft_quorum", "1 if this server has a leader.")
	descLeads   = describe("raft_leads", "1 if this server is the leader.")
	descTerm    = describe("raft_term", "Current Raft term.")
	descCommit  = describe("raft_commit_index", "Index of the last log entry that this server knows to be committed.")
	descApplied = describe("raft_applied_index", "Index of the last log entry that this server has applied.")
	descLease   = describe("host_lease_granted", "1 if this host has a lease.")

	descExpiry = describe("certificate_expiry_timestamp_seconds", "When the certificate of this node, or of the CA, expires.", "certificate")

	descLeaders  = describe("raft_leader_changes_total", "Changes of the leader that this server has seen.")
	descProposed = describe("raft_proposals_total", "Log entries that this server has proposed as the leader.")
	descDropped  = describe("raft_proposals_dropped_total", "Log entries that this server has proposed as the leader, and that Raft rejected.")
	descRenewals = describe("host_lease_renewals_total", "Renewals of this host's lease.")
	descLate     = describe("host_lease_late_renewals_total", "Renewals of this host's lease after more than half of it had passed.")

	descNodes   = describe("nodes", "Hosts by state.", "state")
	descVMs     = describe("vms", "VMs by phase.", "phase")
	descWaiting = describe("vms_waiting", "VMs that should run but have no host, by reason.", "reason")
	descFailing = describe("vm_failures", "Consecutive failures of a VM. VMs without failures are not listed.", "vm", "node")
	descCap     = describe("host_capacity", "Capacity of a host: vCPUs (multiplied by the overcommit), and bytes of memory and disk.", "node", "resource")
	descUsed    = describe("host_allocated", "Capacity of a host that is reserved for VMs.", "node", "resource")

	descCPU     = describe("vm_cpu_seconds_total", "CPU time (user and system) used by a VM on this host.", "vm", "uid")
	descMemory  = describe("vm_resident_memory_bytes", "Resident memory of a VM on this host.", "vm", "uid")
	descRead    = describe("vm_storage_read_bytes_total", "Bytes read from storage by a VM on this host.", "vm", "uid")
	descWritten = describe("vm_storage_written_bytes_total", "Bytes written to storage by a VM on this host.", "vm", "uid")
	descDiskR   = describe("vm_disk_read_bytes_total", "Bytes that a guest on this host has read from its disks, if its hypervisor reports them.", "vm", "uid")
	descDiskW   = describe("vm_disk_written_bytes_total", "Bytes that a guest on this host has written to its disks, if its hypervisor reports them.", "vm", "uid")
	descNetR    = describe("vm_network_received_bytes_total", "Bytes that a guest on this host has received on cluster networks.", "vm", "uid")
	descNetS    = describe("vm_network_sent_bytes_total", "Bytes that a guest on this host has sent on cluster networks.", "vm", "uid")
	descLeft    = describe("host_left_disk_bytes", "Disk space used by left-behind disks on this host. No VM uses them, and no user has deleted them.")
	descProcs   = describe("vm_processes", "Processes of a VM on this host.", "vm", "uid")
)

func newMetrics(d *daemon) *metrics {
	m := &metrics{counted: NewCounted(), d: d}
	r := prometheus.NewRegistry()
	r.MustRegister(append(m.All(), m, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))...)
	m.handler = promhttp.HandlerFor(r, promhttp.HandlerOpts{ErrorLog: slog.NewLogLogger(d.log.Handler(), slog.LevelWarn), ErrorHandling: promhttp.ContinueOnError})
	return m
}

func codeOf(err error) string {
	if err == nil {
		return "ok"
	}
	return connect.CodeOf(err).String()
}

// Describe is prometheus.Collector; what comes depends on what the node is.
func (m *metrics) Describe(chan<- *prometheus.Desc) {}

// Collect is prometheus.Collector.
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
		}
	}
	m.collectHost(view, out)
}

// collectState shows what a server's copy says of the cluster.
func collectState(view *cluster.State, gauge func(*prometheus.Desc, float64, ...string)) {
	overcommit := float64(view.Settings().GetVcpuOvercommitMilli()) / 1000
	states := map[string]int{"ready": 0, "cordoned": 0, "suspect": 0, "lost": 0, "joining": 0}
	view.Nodes(func(n *logv1.Node) bool {
		if n.Host == nil {
			return true
		}
		states[hostState(n)]++
		c, a := n.Host.GetFacts().GetCapacity(), n.Host.GetAllocated()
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
	phases, waiting := map[string]int{}, map[string]int{"NoHostFits": 0, cluster.NoHostCan: 0, "Unsettled": 0}
	for _, name := range logv1.Phase_name {
		if name != "PHASE_UNSPECIFIED" {
			phases[PhaseLabel(name)] = 0
		}
	}
	view.VMs("", func(vm *logv1.VM) bool {
		vm = view.Shown(vm)
		st := vm.GetStatus()
		phases[PhaseLabel(st.GetPhase().String())]++
		if vm.Placement == nil && vm.Run && !vm.Deleting {
			waiting[st.GetReason()]++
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
		gauge(descWaiting, float64(n), reason)
	}
}

func PhaseLabel(name string) string { return strings.ToLower(strings.TrimPrefix(name, "PHASE_")) }

// hostState is one word for how a host is.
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

// collectHost shows what VMs take of this machine, with their names where this node
// knows them.
func (m *metrics) collectHost(view *cluster.State, out chan<- prometheus.Metric) {
	w := m.d.world.Load()
	if w == nil || w.host == nil {
		return
	}
	if left, err := w.host.ListLeft(); err == nil {
		bytes := uint64(0)
		for _, d := range left {
			bytes += d.SizeBytes
		}
		out <- prometheus.MustNewConstMetric(descLeft, prometheus.GaugeValue, float64(bytes))
	}
	for _, u := range w.host.Usage() {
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
