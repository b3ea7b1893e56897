package cluster

import (
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// The limits of AlertWebhook.delivered.
const (
	MaxDeliveredAlerts = 256
	MaxAlertKeyBytes   = 256
)

// AlertWebhook returns the receiver of the cluster's alerts, or nil.
func (s *State) AlertWebhook() *logv1.AlertWebhook {
	return getRecord[*logv1.AlertWebhook](s, webhookKey)
}

func (tx *tx) setWebhook(op *logv1.SetWebhookOp) *logv1.Response {
	if refusal := tx.refuseInTrial(text.TrialRefusesWebhook); refusal != nil {
		return refusal
	}
	if err := tx.checkSealedSetting("url", op.EncryptedUrl); err != nil {
		return &logv1.Response{Error: err}
	}

	switch {
	case len(op.EncryptedUrl) > 0:
		tx.putRecord(webhookKey, &logv1.AlertWebhook{EncryptedUrl: op.EncryptedUrl, Revision: tx.index})
		tx.addEvent(vocab.EventWebhookChanged, "", "", text.WebhookSet.With())
	case tx.AlertWebhook() != nil:
		tx.deleteRecord(webhookKey)
		tx.addEvent(vocab.EventWebhookChanged, "", "", text.WebhookRemoved.With())
	}
	return nil
}

func (tx *tx) setDeliveredAlerts(op *logv1.SetDeliveredAlertsOp) *logv1.Response {
	if len(op.Keys) > MaxDeliveredAlerts {
		return &logv1.Response{Error: text.Invalid("keys", text.TooMany, len(op.Keys), MaxDeliveredAlerts)}
	}
	for _, key := range op.Keys {
		if len(key) > MaxAlertKeyBytes {
			return &logv1.Response{Error: text.Invalid("keys", text.SettingTooLong, len(key), MaxAlertKeyBytes)}
		}
	}

	// A receiver that was set during the delivery has not got the alerts.
	old := tx.AlertWebhook()
	if old == nil || old.Revision != op.WebhookRevision {
		return nil
	}

	webhook := logv1.Shallow(old)
	webhook.Delivered = op.Keys
	tx.putRecord(webhookKey, webhook)
	return nil
}
