package api

import (
	"context"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/alert"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
)

type alertService struct {
	editor
	keys     *hostapi.Keys
	notifier *alert.Notifier
}

// NewAlertService returns AlertService of the public API.
func NewAlertService(store backend.Store, changes *gate.Submitter, keys *hostapi.Keys, notifier *alert.Notifier) blixardv1connect.AlertServiceHandler {
	return alertService{editor{store, changes}, keys, notifier}
}

func (s alertService) ListAlerts(ctx context.Context, _ *blixardv1.ListAlertsRequest) (*blixardv1.ListAlertsResponse, error) {
	view, err := s.store.State(ctx, backend.Stale)
	if err != nil {
		return nil, err
	}
	return &blixardv1.ListAlertsResponse{Alerts: s.notifier.List(ctx, view), HasWebhook: view.AlertWebhook() != nil}, nil
}

func (s alertService) SetWebhook(ctx context.Context, req *blixardv1.SetWebhookRequest) (*blixardv1.SetWebhookResponse, error) {
	op := &logv1.SetWebhookOp{}
	if req.Url != "" {
		encrypted, err := s.testAndSeal(ctx, req.Url)
		if err != nil {
			return nil, err
		}
		op.EncryptedUrl = encrypted
	}

	_, err := s.changes.Submit(ctx, req.RequestId, &logv1.Command{Op: &logv1.Command_SetWebhook{SetWebhook: op}})
	if err != nil {
		return nil, err
	}
	return &blixardv1.SetWebhookResponse{}, nil
}

// testAndSeal returns the encrypted URL of a receiver that has accepted a test message.
func (s alertService) testAndSeal(ctx context.Context, url string) ([]byte, error) {
	if !alert.IsWebhookURL(url) {
		return nil, apierr.Invalid("url", "the webhook is not a valid URL", "use a URL that begins with https:// or http://")
	}
	view, err := s.store.State(ctx, backend.Stale)
	if err != nil {
		return nil, err
	}
	if view.IsTrial() { // the test below is a call too
		return nil, apierr.From(text.FailedPrecondition("", text.TrialRefusesWebhook))
	}

	encrypted, err := s.keys.SealWebhook(ctx, url)
	if err != nil {
		return nil, err
	}

	self := s.store.Identity()
	test := &blixardv1.WebhookMessage{ClusterId: self.ClusterID, Text: "Blixard cluster " + self.ClusterID + " sends its alerts here. This is a test."}
	if err := alert.Post(ctx, url, test); err != nil {
		return nil, apierr.FailedPrecondition("the webhook has not accepted a test message from "+self.Name+": "+err.Error(),
			"check the URL, and that each server can reach it")
	}
	return encrypted, nil
}
