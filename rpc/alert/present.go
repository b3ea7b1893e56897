package alert

import (
	"context"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// collect returns all problems of the cluster, except those of OfServer.
func (n *Notifier) collect(ctx context.Context, view *cluster.State, status core.Status, now time.Time) []*blixardv1.Alert {
	report := n.Conditions.Latest()
	return slices.Concat(
		OfSlowDisks(view, status),
		Collect(view, n.Survey.Forecast(ctx, view), n.Ingress.Certificates(), now),
		OfVolumes(view, report),
		OfExpiry(view, report, now),
		ofOriginals(view, n.Originals.Latest()),
	)
}

// List returns the present problems. Those that have not lasted for the grace period of their type are marked as pending.
// In a large cluster, the result may be as old as maxReuse.
func (n *Notifier) List(ctx context.Context, view *cluster.State) []*blixardv1.Alert {
	now := time.Now()
	status := n.Store.Status()
	collect := func() []*blixardv1.Alert { return n.collect(ctx, view, status, now) }

	alerts := OfServer(status)
	if isLarge(view) {
		alerts = append(alerts, n.recent.get(now, collect)...)
	} else {
		alerts = append(alerts, collect()...)
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	for _, alert := range alerts {
		// A server that has just started has no ages yet.
		wasSent := slices.Contains(view.AlertWebhook().GetDelivered(), keyOf(alert))
		alert.Pending = !wasSent && !n.ages.hasLasted(alert, now)
	}
	return alerts
}

// noteAges records that some problems are present.
func (n *Notifier) noteAges(now time.Time, present []*blixardv1.Alert) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.ages.observe(now, present, nil)
}
