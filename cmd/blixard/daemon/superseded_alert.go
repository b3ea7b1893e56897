package daemon

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/rpc/alert"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/vmm/durable"
)

// A superseded server has no node, and so no notifier and no state. It keeps the encrypted URL of the webhook in a file until
// the receiver has got the alert, so a restart of the daemon loses none.

// supersededRetry is the pause between two attempts to send the alert.
const supersededRetry = 20 * time.Second

func (d *daemon) unsentAlertFile() string { return d.supersededFile() + ".webhook" }

// takeWebhook returns the encrypted URL that is to get the alert, or nil. The caller must not have ended the node yet.
func (d *daemon) takeWebhook() []byte {
	if d.live.Load() == nil {
		sealed, err := os.ReadFile(d.unsentAlertFile())
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			d.log.Warn("failed to read the webhook for an unsent alert", "error", err)
		}
		return sealed
	}

	// The VMs must end even if the node hangs.
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	view, err := d.Read(ctx, staleRead)
	if err != nil || view == nil { // a host has no state
		return nil
	}

	sealed := view.AlertWebhook().GetEncryptedUrl()
	if err := durable.WriteFile(d.unsentAlertFile(), sealed, 0o600); err != nil {
		d.log.Warn("failed to store the webhook, so a restart would lose the alert", "error", err)
	}
	return sealed
}

// announceSuperseded sends the alert until the webhook accepts it, the node has rejoined, or the daemon stops.
func (d *daemon) announceSuperseded(id core.Identity, server string, sealedURL []byte) {
	if len(sealedURL) == 0 {
		return
	}
	url, err := d.keyring.Open(hostkey.WebhookLabel, sealedURL)
	if err != nil {
		d.log.Warn("can't send the alert, because this server can't decrypt the URL of the webhook", "error", err)
		return
	}

	for !d.closing.Load() {
		err := alert.Post(context.Background(), string(url), alert.OfSuperseded(id, server))
		if err != nil {
			d.log.Warn("failed to send the alert to the webhook; trying again", "error", err)
			time.Sleep(supersededRetry)
		}

		hasRejoined := d.Status().Identity.Generation > id.Generation
		if err == nil || hasRejoined {
			_ = os.Remove(d.unsentAlertFile()) // otherwise the next daemon repeats the alert
			return
		}
	}
}
