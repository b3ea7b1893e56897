package hostapi

import (
	"context"
	"errors"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/hostkey"
)

// Only servers use the settings of this file. No call between nodes returns them.

// SealBackupCredentials encrypts a value for an EnableBackupsOp. Most servers can decrypt the result.
func (k *Keys) SealBackupCredentials(ctx context.Context, value []byte) ([]byte, error) {
	return k.sealSetting(ctx, hostkey.BackupLabel, value)
}

// OpenBackupCredentials returns the value that SealBackupCredentials has encrypted. FAILED_PRECONDITION: no server has the key.
func (k *Keys) OpenBackupCredentials(ctx context.Context, config *logv1.BackupConfig) ([]byte, error) {
	value, err := k.Open(ctx, hostkey.BackupLabel, config.GetEncryptedCredentials())
	if errors.Is(err, hostkey.ErrNoSecret) {
		return nil, errUnreadable("the credentials of the backups", "enable backups again with the password from the recovery sheet")
	}
	return value, err
}

// SealWebhook encrypts a URL for a SetWebhookOp. Most servers can decrypt the result.
func (k *Keys) SealWebhook(ctx context.Context, url string) ([]byte, error) {
	return k.sealSetting(ctx, hostkey.WebhookLabel, []byte(url))
}

// OpenWebhook returns the URL of a webhook. FAILED_PRECONDITION: no server has the key.
func (k *Keys) OpenWebhook(ctx context.Context, webhook *logv1.AlertWebhook) (string, error) {
	url, err := k.Open(ctx, hostkey.WebhookLabel, webhook.GetEncryptedUrl())
	if errors.Is(err, hostkey.ErrNoSecret) {
		return "", errUnreadable("the URL of the webhook", "set the webhook again")
	}
	return string(url), err
}

func errUnreadable(setting, alternative string) error {
	return apierr.FailedPrecondition("no server's file "+hostkey.KeyringFile+" can decrypt "+setting, "restore that file on a server, or "+alternative)
}

func (k *Keys) sealSetting(ctx context.Context, label string, value []byte) ([]byte, error) {
	view, err := k.store.State(ctx, linearizableRead)
	if err != nil {
		return nil, err
	}
	if err := k.replicateKeyring(ctx, view); err != nil {
		return nil, err
	}
	return k.keyring.Seal(label, value)
}
