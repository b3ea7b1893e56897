package alert

import (
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	// maxFreshRecords limits the nodes, VMs and volumes that a request reads for a fresh result.
	maxFreshRecords = 1000
	// maxReuse is longer than the pause of the Notifier, so requests collect only while that waits for a webhook.
	maxReuse = 2 * checkInterval
)

// recentAlerts is the last result of Notifier.collect. Each tab of the web console asks every few seconds, which in a
// large cluster must not read all records. Any goroutine may use it.
type recentAlerts struct {
	mu     sync.Mutex
	alerts []*blixardv1.Alert
	time   time.Time
}

// set keeps alerts, which the caller must not modify afterwards.
func (r *recentAlerts) set(now time.Time, alerts []*blixardv1.Alert) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.alerts = alerts
	r.time = now
}

// get returns a copy of the alerts. If they are too old, one caller collects them, and the others wait for that.
func (r *recentAlerts) get(now time.Time, collect func() []*blixardv1.Alert) (copies []*blixardv1.Alert) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if now.Sub(r.time) > maxReuse {
		r.alerts = collect()
		r.time = now
	}

	for _, alert := range r.alerts {
		copies = append(copies, proto.CloneOf(alert))
	}
	return copies
}

// isLarge reports whether a state has more than maxFreshRecords. It reads no more than about that many.
func isLarge(view *cluster.State) bool {
	records := 0
	count := func() bool {
		records++
		return records <= maxFreshRecords
	}

	view.Nodes(func(*logv1.Node) bool { return count() })
	view.VMs("", func(*logv1.VM) bool { return count() })
	view.Volumes(func(*logv1.ClusterVolume) bool { return count() })
	return records > maxFreshRecords
}
