package daemon

import (
	"strings"
	"time"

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
	orders       *prometheus.HistogramVec
	boots        *prometheus.HistogramVec
	writes       prometheus.Histogram
}

// initialEventTypes are exported as 0 from the start, so that Prometheus sees their first occurrence
// as an increase.
var initialEventTypes = []vocab.EventType{
	vocab.EventVMPlaced, vocab.EventVMReleased, vocab.EventVMFailed, vocab.EventVMCrashLoop, vocab.EventVMUnhealthy,
	vocab.EventVMMigrating, vocab.EventVMMigrated, vocab.EventVMNotMigrated, vocab.EventVMMoving,
	vocab.EventHostSuspect, vocab.EventHostFenced, vocab.EventNodeDraining, vocab.EventNodeDrained,
}

func newEventMetrics() *eventMetrics {
	histogram := func(name, help string, buckets []float64, labels ...string) *prometheus.HistogramVec {
		return prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: "blixard_" + name, Help: help, Buckets: buckets}, labels)
	}
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: "blixard_" + name, Help: help}, labels)
	}
	long := []float64{.01, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60, 300, 1800}
	c := &eventMetrics{
		requests: histogram("request_duration_seconds", "Duration of client requests that this node has answered, without streams.",
			[]float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30}, "method", "code"),
		openStreams: prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "blixard_streams_open",
			Help: "Open client streams on this node, such as watches, logs and uploads."}, []string{"method"}),
		endedStreams: counter("streams_ended_total", "Ended client streams on this node. The code out_of_range means that a watch resumed too late.",
			"method", "code"),
		events: counter("events_total", "Cluster events that this server has applied.", "type"),
		snapshots: prometheus.NewCounter(prometheus.CounterOpts{Name: "blixard_raft_snapshots_sent_total",
			Help: "Snapshots of the state that this server has started to send to servers that were far behind."}),
		orders: histogram("vm_order_duration_seconds", "Duration of VM operations on this host, by result: ok, failed, or overtaken by a later operation.",
			long, "order", "result"),
		boots: histogram("vm_boot_duration_seconds", "Time from the start of a VM on this host until its guest runs.", long, "hypervisor"),
		writes: prometheus.NewHistogram(prometheus.HistogramOpts{Name: "blixard_disk_write_duration_seconds",
			Help:    "Duration of database writes on this node until they are on disk.",
			Buckets: []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 10}}),
	}
	for _, kind := range initialEventTypes {
		c.events.WithLabelValues(string(kind))
	}
	c.openStreams.WithLabelValues(gate.Method(blixardv1connect.WatchServiceWatchProcedure))
	return c
}

func (c *eventMetrics) collectors() []prometheus.Collector {
	return []prometheus.Collector{c.requests, c.openStreams, c.endedStreams, c.events, c.snapshots, c.orders, c.boots, c.writes}
}

func (c *eventMetrics) observeRequest(procedure string, err error, took time.Duration) {
	c.requests.WithLabelValues(gate.Method(procedure), codeOf(err)).Observe(took.Seconds())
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

func (c *eventMetrics) observeOrder(order vmm.Verb, result string, took time.Duration) {
	c.orders.WithLabelValues(order.String(), result).Observe(took.Seconds())
}

func (c *eventMetrics) observeBoot(h blixardv1.Hypervisor, took time.Duration) {
	c.boots.WithLabelValues(strings.ToLower(strings.TrimPrefix(h.String(), "HYPERVISOR_"))).Observe(took.Seconds())
}

// observeWrite records the duration of a write to the database.
func (c *eventMetrics) observeWrite(took time.Duration) { c.writes.Observe(took.Seconds()) }
