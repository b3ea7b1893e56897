package daemon

import (
	"context"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/executor"
)

// metrics serves /metrics in Prometheus's text format. Except for those in eventMetrics, values are read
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

// MetricDescriptions returns the descriptions of all of Blixard's own metrics.
func MetricDescriptions() []*prometheus.Desc {
	var ofEvents []*prometheus.Desc
	for _, collector := range newEventMetrics().collectors() {
		described := make(chan *prometheus.Desc, 1) // each of these collectors has one metric
		collector.Describe(described)
		ofEvents = append(ofEvents, <-described)
	}
	return append(ofEvents, descriptions...)
}

func newDesc(name, help string, labels ...string) *prometheus.Desc {
	d := prometheus.NewDesc("blixard_"+name, help, labels, nil)
	descriptions = append(descriptions, d)
	return d
}

var (
	descInfo    = newDesc("build_info", "Always 1. The labels are the version of Blixard and the name of this node.", "version", "node")
	descMember  = newDesc("cluster_member", "1 if this node is in a cluster.")
	descQuorum  = newDesc("raft_quorum", "1 if this server has a leader.")
	descLeads   = newDesc("raft_is_leader", "1 if this server is the leader.")
	descTerm    = newDesc("raft_term", "Current Raft term.")
	descCommit  = newDesc("raft_commit_index", "Index of the last committed log entry, as recorded by this server.")
	descApplied = newDesc("raft_applied_index", "Index of the last log entry that this server has applied.")
	descLease   = newDesc("host_lease_granted", "1 if this host has a lease.")

	descExpiry = newDesc("certificate_expiry_timestamp_seconds", "When the certificate of this node, or of the CA, expires.", "certificate")

	descLeaders  = newDesc("raft_leader_changes_total", "Changes of the leader that this server has seen.")
	descProposed = newDesc("raft_proposals_total", "Log entries that this server has proposed as the leader.")
	descDropped  = newDesc("raft_proposals_dropped_total", "Log entries that this server has proposed as the leader, and that Raft rejected.")
	descRenewals = newDesc("host_lease_renewals_total", "Renewals of this host's lease.")
	descLate     = newDesc("host_lease_late_renewals_total", "Renewals of this host's lease after more than half of it had passed.")

	descHostSuspended = newDesc("host_suspended_vms", "VMs that this host has suspended, because it has no lease.")
	descSuspended     = newDesc("vm_suspended", "1 while a VM on this host is suspended. Instances that never were are not listed.", "vm", "uid")
	descSuspendedTime = newDesc("vm_suspended_seconds_total", "Length of the suspensions after which a VM on this host has continued.", "vm", "uid")

	descRestore      = newDesc("restore_unfinished", "1 if the cluster was restored, and a step of the restore waits for an admin.")
	descNodes        = newDesc("nodes", "Hosts by state: ready, cordoned, suspect (not responding), lost or joining.", "state")
	descVMs          = newDesc("vms", "VMs by phase.", "phase")
	descVMsSuspended = newDesc("vms_suspended", "Unreachable VMs that are suspended if the machine of their host is still on.")
	descWaiting      = newDesc("vms_waiting", "VMs that should run but have no host, by reason.", "reason")
	descFailing      = newDesc("vm_consecutive_failures", "Consecutive failures of a VM. VMs without failures are not listed.", "vm", "node")

	descOutdated = newDesc("vm_kernel_outdated_timestamp_seconds",
		"Since when a started VM lacks the current kernel or agent. Other VMs, and pinned ones, are not listed.", "vm")
	descKernelFailed = newDesc("vm_kernel_failed", "1 if a VM has returned to its previous kernel, because the new one did not boot. Other VMs are not listed.", "vm")

	descCapacityVcpus   = newDesc("host_capacity_vcpus", "vCPUs that a host offers to VMs, multiplied by the overcommit.", "node")
	descCapacityMemory  = newDesc("host_capacity_memory_bytes", "Memory that a host offers to VMs.", "node")
	descCapacityDisk    = newDesc("host_capacity_disk_bytes", "Disk space that a host offers to VMs.", "node")
	descAllocatedVcpus  = newDesc("host_allocated_vcpus", "vCPUs that a host has reserved for VMs.", "node")
	descAllocatedMemory = newDesc("host_allocated_memory_bytes", "Memory that a host has reserved for VMs.", "node")
	descAllocatedDisk   = newDesc("host_allocated_disk_bytes", "Disk space that a host has reserved for VMs.", "node")

	descCPU      = newDesc("vm_cpu_seconds_total", "CPU time (user and system) used by a VM on this host.", "vm", "uid")
	descMemory   = newDesc("vm_resident_memory_bytes", "Resident memory of a VM on this host.", "vm", "uid")
	descRead     = newDesc("vm_storage_read_bytes_total", "Bytes read from storage by a VM on this host.", "vm", "uid")
	descWritten  = newDesc("vm_storage_written_bytes_total", "Bytes written to storage by a VM on this host.", "vm", "uid")
	descDiskRead = newDesc("vm_disk_read_bytes_total",
		"Bytes that a guest on this host has read from its disks, if its hypervisor reports them.", "vm", "uid")
	descDiskWritten = newDesc("vm_disk_written_bytes_total",
		"Bytes that a guest on this host has written to its disks, if its hypervisor reports them.", "vm", "uid")
	descReceived  = newDesc("vm_network_received_bytes_total", "Bytes that a guest on this host has received on cluster networks.", "vm", "uid")
	descSent      = newDesc("vm_network_sent_bytes_total", "Bytes that a guest on this host has sent on cluster networks.", "vm", "uid")
	descOrphaned  = newDesc("host_orphaned_disk_bytes", "Disk space used by orphaned disks on this host. No VM uses them, and no user has deleted them.")
	descProcesses = newDesc("vm_processes", "Processes of a VM on this host.", "vm", "uid")
)

func newMetrics(d *daemon) *metrics {
	m := &metrics{eventMetrics: newEventMetrics(), d: d}

	registry := prometheus.NewRegistry()
	registry.MustRegister(m.collectors()...)
	registry.MustRegister(m, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))

	m.handler = promhttp.HandlerFor(registry, promhttp.HandlerOpts{
		ErrorLog:      slog.NewLogLogger(d.log.Handler(), slog.LevelWarn),
		ErrorHandling: promhttp.ContinueOnError,
	})
	return m
}

// scrape receives the series for one request of Prometheus.
type scrape chan<- prometheus.Metric

func (s scrape) gauge(desc *prometheus.Desc, value float64, labels ...string) {
	s <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
}

func (s scrape) counter(desc *prometheus.Desc, value float64, labels ...string) {
	s <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, value, labels...)
}

// gaugeFunc is the type of scrape.gauge.
type gaugeFunc func(desc *prometheus.Desc, value float64, labels ...string)

func oneIf(condition bool) float64 {
	if condition {
		return 1
	}
	return 0
}

// enumLabel returns the name of a value of an enum as a label: COPY_STATE_READY becomes ready.
func enumLabel(name, prefix string) string { return strings.ToLower(strings.TrimPrefix(name, prefix)) }

// PhaseLabel returns the value of the label "phase" for the name of a logv1.Phase: PHASE_RUNNING becomes running.
func PhaseLabel(name string) string { return enumLabel(name, "PHASE_") }

// Describe implements prometheus.Collector, and sends nothing, because the series depend on the
// node's roles.
func (m *metrics) Describe(chan<- *prometheus.Desc) {}

// scrapeTimeout limits how long a scrape waits for the state and for the survey.
const scrapeTimeout = 5 * time.Second

// Collect sends the daemon's current metrics to Prometheus. Most exist only while the node is in a cluster.
func (m *metrics) Collect(series chan<- prometheus.Metric) {
	// The registry calls this in a goroutine of its own, where a panic would end the daemon at each scrape.
	if bug := cluster.Catch("metrics", func() { m.collectAll(series) }); bug != nil {
		m.d.log.Error("a bug in Blixard has left a scrape incomplete", "cause", bug.Cause)
	}
}

func (m *metrics) collectAll(out scrape) {
	out.gauge(descInfo, 1, m.d.cfg.Version, m.d.self.Name)

	status := m.d.Status()
	isMember := status.Identity.ClusterID != ""
	out.gauge(descMember, oneIf(isMember))
	if !isMember {
		return
	}

	if ca := m.d.tls.CA(); ca != nil {
		out.gauge(descExpiry, float64(m.d.tls.Certificate().NotAfter.Unix()), "node")
		out.gauge(descExpiry, float64(ca.NotAfter.Unix()), "ca")
	}
	if status.Identity.Host {
		out.gauge(descLease, oneIf(status.Granted))
		out.counter(descRenewals, float64(status.Counts.Renewals))
		out.counter(descLate, float64(status.Counts.Late))
		collectSuspensions(status, out)
	}

	var view *cluster.State
	if status.Identity.Server {
		collectRaft(status, out)

		ctx, cancel := context.WithTimeout(context.Background(), scrapeTimeout)
		defer cancel()
		view, _ = m.d.Read(ctx, staleRead) // without a view, the scrape only has fewer series
		if view != nil {
			collectHosts(view, out.gauge)
			collectRestore(view, out.gauge)
			collectVMs(view, out.gauge)
			collectKernels(view, out.gauge)
			collectHealth(view, m.d.server.Conditions.Latest(), out.gauge)
			collectCopies(view, m.survey.Forecast(ctx, view), out.gauge)
			collectBackups(view, out.gauge)
			collectDomains(m.d.server.Ingress.Certificates(), out.gauge)
			collectSurvey(m.survey.Latest(ctx, view), out.gauge)
		}
	}
	m.collectLocalHost(view, out)
}

func collectRaft(status core.Status, out scrape) {
	out.gauge(descQuorum, oneIf(status.Quorum))
	out.gauge(descLeads, oneIf(status.Leading))
	out.gauge(descTerm, float64(status.Term))
	out.gauge(descCommit, float64(status.Committed))
	out.gauge(descApplied, float64(status.Applied))
	out.counter(descLeaders, float64(status.Counts.LeaderChanges))
	out.counter(descProposed, float64(status.Counts.Proposed))
	out.counter(descDropped, float64(status.Counts.Dropped))
}

// collectHosts reports the hosts in a server's copy of the state.
func collectHosts(view *cluster.State, gauge gaugeFunc) {
	const mib = 1 << 20
	overcommit := float64(view.Settings().GetVcpuOvercommitMilli()) / 1000

	// Each state has a series, also if no host is in it.
	states := map[string]int{"ready": 0, "cordoned": 0, "suspect": 0, "lost": 0, "joining": 0}
	for node := range view.Nodes {
		if node.Host == nil {
			continue
		}
		states[hostState(node)]++

		capacity := node.Host.GetFacts().GetCapacity()
		gauge(descCapacityVcpus, float64(capacity.GetVcpus())*overcommit, node.Name)
		gauge(descCapacityMemory, float64(capacity.GetMemoryMib()*mib), node.Name)
		gauge(descCapacityDisk, float64(capacity.GetDiskMib()*mib), node.Name)

		allocated := node.Host.GetAllocated()
		gauge(descAllocatedVcpus, float64(allocated.GetVcpus()), node.Name)
		gauge(descAllocatedMemory, float64(record.ReservedMemoryMiB(node.Host)*mib), node.Name)
		gauge(descAllocatedDisk, float64(allocated.GetDiskMib()*mib), node.Name)
	}

	for state, count := range states {
		gauge(descNodes, float64(count), state)
	}
}

func collectRestore(view *cluster.State, gauge gaugeFunc) {
	isUnfinished := view.IsBeingRestored()
	gauge(descRestore, oneIf(isUnfinished))
}

// collectVMs reports the VMs in a server's copy of the state.
func collectVMs(view *cluster.State, gauge gaugeFunc) {
	// Each phase and each of these reasons has a series, also if no VM has it.
	waiting := map[vocab.VMReason]int{
		vocab.NoHostFits: 0, vocab.NoHostCan: 0, vocab.RestoreUnconfirmed: 0, vocab.DisksSearched: 0, vocab.DisksRestoring: 0,
	}
	phases := map[string]int{}
	for _, name := range logv1.Phase_name {
		if name != "PHASE_UNSPECIFIED" {
			phases[PhaseLabel(name)] = 0
		}
	}

	suspended := 0
	view.VMs("", func(vm *logv1.VM) bool {
		vm = view.WithDerivedStatus(vm)
		st := vm.GetStatus()
		phases[PhaseLabel(st.GetPhase().String())]++
		if vocab.ReasonOf(st) == vocab.Suspended {
			suspended++
		}
		if record.NeedsHost(vm) {
			waiting[vocab.ReasonOf(st)]++
		}
		if st.GetFailures() > 0 {
			gauge(descFailing, float64(st.GetFailures()), vm.Name, vm.GetPlacement().GetNode())
		}
		for _, container := range st.GetContainers() {
			if container.Failures > 0 && st.Phase == logv1.Phase_PHASE_RUNNING {
				gauge(descFailing, float64(container.Failures), bootspec.JoinName(vm.Name, container.Name), vm.GetPlacement().GetNode())
			}
		}
		return true
	})

	gauge(descVMsSuspended, float64(suspended))
	for phase, n := range phases {
		gauge(descVMs, float64(n), phase)
	}
	for reason, n := range waiting {
		gauge(descWaiting, float64(n), string(reason))
	}
}

// collectKernels reports the VMs that lack the current kernel.
func collectKernels(view *cluster.State, gauge gaugeFunc) {
	view.VMs("", func(vm *logv1.VM) bool {
		kernel := view.KernelStatus(vm)
		if since := kernel.GetOutdatedTime(); since != nil && vm.Spec.KernelVersion == "" {
			gauge(descOutdated, float64(since.Seconds), vm.Name)
		}
		if kernel.GetFailure() != "" && vm.Run {
			gauge(descKernelFailed, 1, vm.Name)
		}
		return true
	})
}

// hostState returns the value of the label "state" for a host.
func hostState(node *logv1.Node) string {
	switch {
	case node.Host.EpochState == logv1.EpochState_EPOCH_STATE_UNSPECIFIED:
		return "joining"
	case node.Lost || node.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE:
		return "lost"
	case node.Host.Suspect:
		return "suspect"
	case node.Cordoned:
		return "cordoned"
	}
	return "ready"
}

// collectLocalHost reports the resource usage of the VMs on this host. Their names are empty if view is
// nil.
func (m *metrics) collectLocalHost(view *cluster.State, out scrape) {
	host, err := localHost{m.d}.executor()
	if err != nil {
		return
	}

	if orphans, err := host.ListOrphans(); err == nil {
		var totalBytes uint64
		for _, disk := range orphans {
			totalBytes += disk.SizeBytes
		}
		out.gauge(descOrphaned, float64(totalBytes))
	}

	for _, usage := range host.Usage() {
		name := ""
		if view != nil {
			name = view.VMByUID(usage.UID).GetName()
		}
		collectUsage(name, usage, out)
	}
}

func collectUsage(vmName string, usage executor.Usage, out scrape) {
	labels := []string{vmName, usage.UID}
	out.counter(descCPU, usage.CPUSeconds, labels...)
	out.gauge(descMemory, float64(usage.MemoryBytes), labels...)
	out.counter(descRead, float64(usage.ReadBytes), labels...)
	out.counter(descWritten, float64(usage.WrittenBytes), labels...)
	if usage.Disks {
		out.counter(descDiskRead, float64(usage.DiskRead), labels...)
		out.counter(descDiskWritten, float64(usage.DiskWritten), labels...)
	}
	out.counter(descReceived, float64(usage.Received), labels...)
	out.counter(descSent, float64(usage.Sent), labels...)
	out.gauge(descProcesses, float64(usage.Processes), labels...)
}
