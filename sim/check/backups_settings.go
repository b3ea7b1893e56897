package check

import (
	"bytes"
	"fmt"
	"maps"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world/newest"
)

// checkBackupSettings checks that the settings of backups and the webhook change exactly as requested. cmd is the request
// that the entry has accepted, or nil.
func checkBackupSettings(w *env, cmd *logv1.Command, entry []cluster.Change) {
	config := newest.Named[*logv1.BackupConfig](w.before, "")
	webhook := newest.Named[*logv1.AlertWebhook](w.before, "")
	wantConfig := requestedConfig(config, cmd)
	wantEnded := requestedEnds(config, cmd)
	wantWebhook := requestedWebhook(webhook, cmd, w.Newest.Index)

	for _, change := range entry {
		switch change.Key {
		case "backups":
			config, _ = change.Record.(*logv1.BackupConfig)
		case "webhook":
			webhook, _ = change.Record.(*logv1.AlertWebhook)
		}
	}

	if !logv1.Equal(requestedConfig(config, nil), wantConfig) {
		w.FailRun(ChangesOnRequest, "index %d: the backups have %v, want %v", w.Newest.Index, config, wantConfig)
	}
	if got := endedRevisions(config); !maps.Equal(got, wantEnded) {
		w.FailRun(ChangesOnRequest, "index %d: the ended writers are %v, want %v", w.Newest.Index, got, wantEnded)
	}
	if !logv1.Equal(webhook, wantWebhook) {
		w.FailRun(ChangesOnRequest, "index %d: the webhook is %v, want %v", w.Newest.Index, webhook, wantWebhook)
	}
}

// requestedConfig returns the fields of a config that an admin sets, as they must be after a command. Both may be nil.
func requestedConfig(old *logv1.BackupConfig, cmd *logv1.Command) *logv1.BackupConfig {
	if op := cmd.GetEnableBackups(); op != nil {
		return &logv1.BackupConfig{Settings: op.Settings, EncryptedCredentials: op.EncryptedCredentials}
	}
	if old == nil {
		return nil
	}
	return &logv1.BackupConfig{
		Settings:             old.Settings,
		EncryptedCredentials: resealed(old.EncryptedCredentials, cmd),
		Disabled:             old.Disabled || cmd.GetDisableBackups() != nil,
	}
}

func requestedWebhook(old *logv1.AlertWebhook, cmd *logv1.Command, index uint64) *logv1.AlertWebhook {
	if url := cmd.GetSetWebhook().GetEncryptedUrl(); len(url) > 0 {
		return &logv1.AlertWebhook{EncryptedUrl: url, Revision: index}
	}
	if old == nil || cmd.GetSetWebhook() != nil {
		return nil
	}

	want := logv1.Shallow(old)
	want.EncryptedUrl = resealed(old.EncryptedUrl, cmd)
	if op := cmd.GetSetDeliveredAlerts(); op.GetWebhookRevision() == old.Revision {
		want.Delivered = op.Keys
	}
	return want
}

func resealed(old []byte, cmd *logv1.Command) []byte {
	if op := cmd.GetResealSetting(); op != nil && bytes.Equal(op.Replaces, old) {
		return op.Encrypted
	}
	return old
}

// endedRevisions returns BackupConfig.ended_writers by cluster and generation. config may be nil.
func endedRevisions(config *logv1.BackupConfig) map[string]uint64 {
	revisions := map[string]uint64{}
	for _, writer := range config.GetEndedWriters() {
		revisions[fmt.Sprint(writer.ClusterId, "/", writer.Generation)] = writer.Revision
	}
	return revisions
}

// requestedEnds returns endedRevisions as it must be after a command. Another repository has none.
func requestedEnds(old *logv1.BackupConfig, cmd *logv1.Command) map[string]uint64 {
	if op := cmd.GetEnableBackups(); op != nil && op.Settings.GetRepositoryId() != old.GetSettings().GetRepositoryId() {
		return nil
	}

	want := endedRevisions(old)
	if op := cmd.GetResumePruning(); op != nil {
		key := fmt.Sprint(op.ClusterId, "/", op.Generation)
		want[key] = max(want[key], op.WriterRevision)
	}
	return want
}
