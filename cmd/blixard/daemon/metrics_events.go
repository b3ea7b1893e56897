package daemon

import (
	"time"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/vmm"
)

// eventMetrics holds the metrics that are updated as events happen. All other metrics are read at each
// scrape.
type eventMetrics struct {
	requests     *prometheus.HistogramVec
	openStreams  *prometheus.GaugeVec
	endedStreams *prometheus.CounterVec
	events       *prometheus.CounterVec
	snapshots    prometheus.Counter
	actions      *prometheus.HistogramVec
	boots        *prometheus.HistogramVec
	writes       prometheus.Histogram
}

// initialEventTypes are exported as 0 from the start, so that Prometheus sees their first occurrence
// as an increase.
var initialEventTypes = []vocab.EventType{
	vocab.EventVMPlaced, vocab.EventVMReleased, vocab.EventVMFailed, vocab.EventVMKilled, vocab.EventVMCrashLoop, vocab.EventVMUnhealthy,
	vocab.EventVMMigrating, vocab.EventVMMigrated, vocab.EventVMNotMigrated, vocab.EventVMMoving, vocab.EventVMSuspended, vocab.EventVMContinued,
	vocab.EventHostSuspect, vocab.EventHostFenced, vocab.EventNodeDraining, vocab.EventNodeDrained,
}

// The upper bounds of the buckets of histograms, in seconds.
var (
	writeBuckets   = []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 10}
	requestBuckets = []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30}
	vmBuckets      = []float64{.01, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60, 300, 1800}
)

func newEventMetrics() *eventMetrics {
	c := &eventMetrics{
		requests: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "blixard_request_duration_seconds",
			Help:    "Duration of client requests that this node has answered, without streams.",
			Buckets: requestBuckets,
		}, []string{"method", "code"}),

		openStreams: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "blixard_streams_open",
			Help: "Open client streams on this node, such as watches, logs and uploads.",
		}, []string{"method"}),

		endedStreams: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "blixard_streams_ended_total",
			Help: "Ended client streams on this node. The code out_of_range means that a watch resumed too late.",
		}, []string{"method", "code"}),

		events: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "blixard_events_total",
			Help: "Cluster events that this server has applied, such as VMPlaced, VMFailed and HostFenced.",
		}, []string{"type"}),

		snapshots: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "blixard_raft_snapshots_sent_total",
			Help: "Snapshots of the state that this server has started to send to servers that were far behind.",
		}),

		actions: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "blixard_vm_operation_duration_seconds",
			Help:    "Duration of VM operations on this host, by result: ok, failed, or overtaken by a later operation.",
			Buckets: vmBuckets,
		}, []string{"operation", "result"}),

		boots: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "blixard_vm_boot_duration_seconds",
			Help:    "Time from the start of a VM on this host until its guest runs.",
			Buckets: vmBuckets,
		}, []string{"hypervisor"}),

		writes: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "blixard_raft_write_duration_seconds",
			Help:    "Duration of database writes on this node until they are on disk.",
			Buckets: writeBuckets,
		}),
	}

	// The first use of a label creates its series, with the value 0.
	for _, kind := range initialEventTypes {
		c.events.WithLabelValues(string(kind))
	}
	c.openStreams.WithLabelValues(gate.Method(blixardv1connect.WatchServiceWatchProcedure))
	return c
}

func (c *eventMetrics) collectors() []prometheus.Collector {
	return []prometheus.Collector{c.requests, c.openStreams, c.endedStreams, c.events, c.snapshots, c.actions, c.boots, c.writes}
}

func (c *eventMetrics) observeRequest(procedure string, err error, took time.Duration) {
	c.requests.WithLabelValues(gate.Method(procedure), codeOf(err)).Observe(took.Seconds())
}

// codeOf returns the value of the label "code" for the result of a request.
func codeOf(err error) string {
	if err == nil {
		return "ok"
	}
	return connect.CodeOf(err).String()
}

// observeStream counts a stream as open until ended is called.
func (c *eventMetrics) observeStream(procedure string) (ended func(error)) {
	method := gate.Method(procedure)
	c.openStreams.WithLabelValues(method).Inc()
	return func(err error) {
		c.openStreams.WithLabelValues(method).Dec()
		c.endedStreams.WithLabelValues(method, codeOf(err)).Inc()
	}
}

// observeStep counts the events applied and the snapshots sent in one step of the node.
func (c *eventMetrics) observeStep(out core.Output) {
	for i := range out.Applied {
		if e, ok := out.Applied[i].Record.(*logv1.Event); ok {
			c.events.WithLabelValues(e.Type).Inc()
		}
	}
	for i := range out.Messages {
		if out.Messages[i].State != nil {
			c.snapshots.Inc()
		}
	}
}

func (c *eventMetrics) observeAction(verb vmm.Verb, result string, took time.Duration) {
	c.actions.WithLabelValues(verb.String(), result).Observe(took.Seconds())
}

func (c *eventMetrics) observeBoot(hypervisor blixardv1.Hypervisor, took time.Duration) {
	label := enumLabel(hypervisor.String(), "HYPERVISOR_")
	c.boots.WithLabelValues(label).Observe(took.Seconds())
}

// observeWrite records the duration of a write to the database.
func (c *eventMetrics) observeWrite(took time.Duration) { c.writes.Observe(took.Seconds()) }
