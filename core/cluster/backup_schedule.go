package cluster

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// This file stores the settings of scheduled backups, the requests for them, and their results. Package backup derives
// from these records what is due. Apply never does, because that depends on a clock.

// maxRequestedBackups bounds the names in a RequestBackupsOp.
const maxRequestedBackups = 1000

// BackupConfig returns the settings of the backups, or nil if they were never enabled.
func (s *State) BackupConfig() *logv1.BackupConfig {
	return getRecord[*logv1.BackupConfig](s, backupConfigKey)
}

// BackupStatus returns the results in the present repository for a uid, or nil.
func (s *State) BackupStatus(uid string) *logv1.BackupStatus {
	status := getRecord[*logv1.BackupStatus](s, backupStatusPrefix+uid)
	if status.GetRepositoryRevision() != s.BackupConfig().GetRepositoryRevision() {
		return nil
	}
	return status
}

func (tx *tx) enableBackups(op *logv1.EnableBackupsOp) *logv1.Response {
	old := tx.BackupConfig()
	isNewRepository := op.Settings.GetRepositoryId() != old.GetSettings().GetRepositoryId()
	if err := tx.checkEnableBackups(op, isNewRepository); err != nil {
		return &logv1.Response{Error: err}
	}

	config := &logv1.BackupConfig{RepositoryRevision: tx.index}
	if isNewRepository {
		tx.clearInventory()
	} else {
		config = clone(old)
	}
	config.Settings = op.Settings
	config.Disabled = false
	if len(op.EncryptedCredentials) > 0 {
		config.EncryptedCredentials = op.EncryptedCredentials
	}

	// Until its eviction is complete, a server may receive this entry, and can decrypt it.
	if authority := tx.Authority(); member.AreKeysExposed(authority) {
		config.ExposedTo = authority.Evictions[len(authority.Evictions)-1].Name
	}

	begins := isNewRepository || old.Disabled
	if begins {
		config.Request = tx.newBackupRequest()
	}
	if begins || old.Settings.Schedule != op.Settings.Schedule || old.Settings.TimeZone != op.Settings.TimeZone {
		config.ChangeTime = tx.wallTime()
	}

	// The work that is under way may use a target or credentials that the admin has just replaced.
	tx.endBackupSession()
	tx.putRecord(backupConfigKey, config)
	if !tx.IsTrial() { // a trial only reads the repository
		tx.addEvent(vocab.EventBackupsEnabled, "", "", text.BackupsEnabled.With(op.Settings.Schedule, op.Settings.Target))
	}
	return nil
}

func (s *State) checkEnableBackups(op *logv1.EnableBackupsOp, isNewRepository bool) *logv1.Error {
	if err := backup.ValidateSettings(op.Settings); err != nil {
		return err
	}
	if !backup.HasServer(s, op.Settings) {
		return text.FailedPrecondition("server", text.BackupServerMissing, op.Settings.Server)
	}
	if isNewRepository && s.BackupConfig() != nil && s.HasUnpopulatedVolumes() {
		mark.Reach("backups: the repository is changed while volumes wait for its data")
		return text.FailedPrecondition("", text.RepositoryStillNeeded)
	}
	if isNewRepository && len(op.EncryptedCredentials) == 0 {
		return text.Invalid("credentials", text.BackupSettingMissing)
	}
	return s.checkSealedSetting("credentials", op.EncryptedCredentials)
}

func (tx *tx) disableBackups() {
	if !backup.IsEnabled(tx.State) {
		return
	}

	config := clone(tx.BackupConfig())
	config.Disabled = true
	tx.endBackupSession()
	tx.putRecord(backupConfigKey, config)
	tx.addEvent(vocab.EventBackupsDisabled, "", "", text.BackupsDisabled.With())
}

// endBackupSession makes the working server stop, and prevents it from recording a result.
func (tx *tx) endBackupSession() {
	for _, session := range slices.Collect(tx.Sessions) {
		if session.Lock == backup.Lock {
			mark.Reach("backups: the settings change while a server works")
			tx.endSession(session)
		}
	}
}

// exposeBackups records that an evicted server has had the password of the repository.
func (tx *tx) exposeBackups(server string) {
	if tx.BackupConfig() == nil {
		return
	}

	config := clone(tx.BackupConfig())
	config.ExposedTo = server
	tx.putRecord(backupConfigKey, config)
}

func (tx *tx) newBackupRequest() *logv1.BackupRequest {
	return &logv1.BackupRequest{Revision: tx.index, Time: tx.wallTime()}
}

func (tx *tx) requestBackups(op *logv1.RequestBackupsOp) *logv1.Response {
	uids, refusal := tx.requestedUIDs(op)
	if refusal != nil {
		return refusal
	}

	request := tx.newBackupRequest()
	request.ReadAll = op.ReadAll
	if len(uids) == 0 {
		config := clone(tx.BackupConfig())
		config.Request = request
		tx.putRecord(backupConfigKey, config)
	}
	for _, uid := range uids {
		tx.editBackupStatus(uid, func(status *logv1.BackupStatus) { status.Request = request })
	}
	return nil
}

// requestedUIDs returns the uids of the VMs and volumes that a request names, or a refusal if one of them can't be saved.
func (s *State) requestedUIDs(op *logv1.RequestBackupsOp) (uids []string, _ *logv1.Response) {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	names := slices.Concat(op.Vms, op.Volumes)
	switch {
	case len(names) > maxRequestedBackups:
		return nil, &logv1.Response{Error: text.Invalid("vms", text.TooMany, len(names), maxRequestedBackups)}
	case s.IsTrial():
		return nil, refuse(code, text.TrialOnlyReads)
	case !backup.IsEnabled(s):
		return nil, refuse(code, text.BackupsNotEnabled)
	case s.AwaitsConfirmation():
		return nil, refuse(code, text.BackupAwaitsRestore)
	}

	for _, name := range op.Vms {
		if s.VM(name) == nil {
			return nil, noVM(name)
		}
		uids = append(uids, s.VM(name).Uid)
	}
	for _, name := range op.Volumes {
		if s.Volume(name) == nil {
			return nil, noVolume(name)
		}
		uids = append(uids, s.Volume(name).Uid)
	}

	for i, uid := range uids {
		subject, isCovered := backup.SubjectOf(s, uid)
		if !isCovered {
			return nil, refuse(code, text.NotBackedUp, names[i])
		}
		if backup.AwaitsRestore(s, subject) {
			return nil, refuse(code, text.BackupAwaitsRestore)
		}
	}
	return uids, nil
}

// requestBackup makes the backup of a stored VM or volume, or of the cluster, due at once.
func (tx *tx) requestBackup(uid string) {
	tx.editBackupStatus(uid, func(status *logv1.BackupStatus) { status.Request = tx.newBackupRequest() })
}

func (tx *tx) recordBackup(op *logv1.RecordBackupOp) *logv1.Response {
	// The result of an earlier session could replace a newer one, or be from another repository.
	session := tx.Session(tx.cmd.IfSession)
	if session.GetLock() != backup.Lock {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.BackupWithoutLock)
	}

	if op.Inventory != nil {
		tx.changeInventory(op.Inventory)
		return nil
	}
	if op.Result == nil {
		activity := &logv1.BackupActivity{}
		proto.Merge(activity, op.Activity)
		activity.Session = session.Id
		tx.editBackupStatus(op.Uid, func(status *logv1.BackupStatus) { status.Activity = activity })
		return nil
	}

	addResult := func(status *logv1.BackupStatus) { backup.AddResult(status, op.Result) }
	tx.editBackupStatus(op.Uid, addResult)
	if op.Result.Error != "" {
		return nil
	}
	for _, uid := range op.Volumes {
		tx.editBackupStatus(uid, addResult)
	}

	// A restore of the cluster brings back only the VMs and volumes that its saved state has.
	if op.Uid != backup.ClusterUID && op.Uid != backup.PruningUID {
		tx.requestBackup(backup.ClusterUID)
	}
	return nil
}

// editBackupStatus stores a changed copy of a status. It does nothing without backups, or for a deleted VM or volume.
func (tx *tx) editBackupStatus(uid string, edit func(*logv1.BackupStatus)) {
	if !backup.IsEnabled(tx.State) || !backup.Exists(tx.State, uid) {
		return
	}

	status := &logv1.BackupStatus{Uid: uid, RepositoryRevision: tx.BackupConfig().RepositoryRevision}
	if old := tx.BackupStatus(uid); old != nil {
		status = logv1.Shallow(old)
	}
	edit(status)
	tx.putRecord(backupStatusPrefix+uid, status)
}

// updateBackupStatus follows the change of a record from old to next, which is stored already. Both may be nil.
func (tx *tx) updateBackupStatus(old, next proto.Message) {
	var uid string
	var isGone, isRescheduled bool
	switch old := old.(type) {
	case *logv1.VM:
		vm, _ := next.(*logv1.VM)
		uid = old.Uid
		isGone = vm.GetUid() != uid
		isRescheduled = vm.GetSpec().GetBackup() != old.Spec.GetBackup()
	case *logv1.ClusterVolume:
		volume, _ := next.(*logv1.ClusterVolume)
		uid = old.Uid
		isGone = volume.GetUid() != uid
		hasFirstData := volume.IsCreated() && !old.IsCreated()
		isRescheduled = hasFirstData || volume.GetSpec().GetBackup() != old.Spec.GetBackup()
	}

	switch {
	case isGone:
		tx.deleteRecord(backupStatusPrefix + uid)
	case isRescheduled:
		tx.editBackupStatus(uid, func(status *logv1.BackupStatus) { status.ChangeTime = tx.wallTime() })
	}
}

func (tx *tx) setVolumeBackup(op *logv1.SetVolumeBackupOp) *logv1.Response {
	if err := vmspec.CheckBackup(op.Backup); err != nil {
		return &logv1.Response{Error: err}
	}
	if owner := tx.VMByUID(tx.Volume(op.Name).GetOwner()); owner != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.BackupOfOwnDisk, op.Name, owner.Name)
	}
	volume, refusal := tx.changeableVolume(op.Name)
	if refusal != nil {
		return refusal
	}

	if volume.Spec.Backup != op.Backup {
		volume = clone(volume)
		volume.Spec.Backup = op.Backup
		tx.putRecord(volumeKey(volume.Name), volume)
	}
	return volumeResponse(volume)
}
