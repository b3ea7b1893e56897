package alert

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/condition"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/ingress"
	"github.com/blixard/blixard/vmm/ctxtime"
)

const (
	checkInterval = 5 * time.Second
	retryInterval = 20 * time.Second
	checkTimeout  = time.Minute
)

// Notifier sends the alerts of a cluster to its webhook. Each server runs one.
type Notifier struct {
	Store   backend.Store
	Changes *gate.Submitter
	Keys    *hostapi.Keys
	Ingress *ingress.Monitor
	Survey  *backend.Survey
	Log     *slog.Logger

	Conditions *condition.Monitor
	Originals  *condition.Originals

	recent recentAlerts

	// ages tracks all problems for List, also without a webhook.
	mu   sync.Mutex
	ages tracker

	// shared tracks the alerts of the state while this server leads.
	shared tracker
	// own tracks the quorum of this server. Nothing can be recorded without one, so the delivery is only in memory.
	own          tracker
	ownDelivered []string
}

// Run returns when ctx ends.
func (n *Notifier) Run(ctx context.Context) {
	delay := checkInterval
	for {
		if !ctxtime.Sleep(ctx, delay) {
			return
		}

		delay = checkInterval
		if err := n.check(ctx); err != nil && ctx.Err() == nil {
			n.Log.Warn("failed to send alerts to the webhook; trying again", "error", err)
			delay = retryInterval
		}
	}
}

func (n *Notifier) check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()

	view := n.Store.Recent()
	status := n.Store.Status()
	if view == nil || status.Removed {
		return nil
	}

	now := time.Now()
	alerts := n.collect(ctx, view, status, now)
	n.recent.set(now, alerts)
	n.noteAges(now, slices.Concat(OfServer(status), alerts))
	if view.AlertWebhook() == nil {
		return nil
	}

	notification, delivered := n.own.update(time.Now(), OfServer(status), n.ownDelivered)
	if notification != nil {
		if err := n.send(ctx, view, notification); err != nil {
			return err
		}
		n.ownDelivered = delivered
	}

	if leads := status.Quorum && status.Leader == status.Identity.ID; !leads {
		n.shared = tracker{}
		return nil
	}
	return n.checkState(ctx, view, alerts, now)
}

// OfServer returns the alerts that only a server itself can raise.
func OfServer(status core.Status) []*blixardv1.Alert {
	if status.Quorum {
		return nil
	}
	name := status.Identity.Name
	return []*blixardv1.Alert{{
		Type:    noQuorum,
		Subject: "node/" + name,
		Message: "the server " + name + " has no quorum",
		Advice:  "'blixard cluster status' on " + name + " shows which servers are missing",
	}}
}

func (n *Notifier) checkState(ctx context.Context, view *cluster.State, alerts []*blixardv1.Alert, now time.Time) error {
	webhook := view.AlertWebhook()
	notification, delivered := n.shared.update(now, alerts, webhook.Delivered)
	if notification == nil {
		return nil
	}
	if err := n.send(ctx, view, notification); err != nil {
		return err
	}

	op := &logv1.SetDeliveredAlertsOp{Keys: delivered, WebhookRevision: webhook.Revision}
	cmd := &logv1.Command{Op: &logv1.Command_SetDeliveredAlerts{SetDeliveredAlerts: op}}
	if _, err := n.Changes.Submit(gate.AsServer(ctx, n.Store.Identity()), "", cmd); err != nil {
		return fmt.Errorf("record the delivery: %w", err)
	}
	return nil
}

func (n *Notifier) send(ctx context.Context, view *cluster.State, notification *blixardv1.WebhookMessage) error {
	address, err := n.Keys.OpenWebhook(ctx, view.AlertWebhook())
	if err != nil {
		return err
	}

	return Post(ctx, address, forWebhook(view.Meta().GetClusterId(), notification))
}
