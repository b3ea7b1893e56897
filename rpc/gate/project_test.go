package gate_test

import (
	"slices"
	"testing"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/rpc/gate"
)

// Apply checks each command for projects. A call that acts without one must ask for that check itself.
func TestEachCallOfEditorsIsCheckedForProjects(t *testing.T) {
	onlyWithCommands := []string{
		"StartVM", "StopVM", "RestartVM", "PauseVM", "ResumeVM", "MigrateVM", "CancelVMMigration",
		"CordonNode", "UncordonNode", "DrainNode", "CreateSession", "RenewSession", "DeleteSession", "StartBackups",
		"CreateVM", "BatchCreateVMs", "UpdateVM", "DeleteVM", "RollbackVM", "PlanVMs", "CreateSecret", "DeleteSecret",
		"UploadImage", "NameImage", "ImportImage", // their handlers also check the new names
		"PullImage", "DeleteImage",
		"CreateSnapshot", "UpdateSnapshot", "DeleteSnapshot", "RestoreSnapshot", "CloneSnapshot",
		"CreateVolume", "UpdateVolume", "RecoverVolume", "VerifyVolume", "RepairVolume", "DeleteVolume", "WriteVolume",
	}
	// TestEditorStaysOutOfAProject and TestOrphanedDiskOfAProjectIsForAdmins in cmd/blixard/e2e try these.
	checkedByHandlers := []string{
		"ExecVM", "SignalVM", "ListVMProcesses", "CopyToVM", "CopyFromVM", "WriteVMConsole",
		"ReadDisk", "DownloadImage", "AdoptOrphanedDisk", "DeleteOrphanedDisk",
	}
	harmless := []string{"PrefetchImage"}

	classified := slices.Concat(onlyWithCommands, checkedByHandlers, harmless)
	for method, right := range gate.MethodRights {
		isBelowAdmin := right == access.Operate || right == access.Edit || right == access.Exec
		if isBelowAdmin && !slices.Contains(classified, method) {
			t.Errorf("%s is not classified: call gate.RequireClaim if it acts without a command, and list it here", method)
		}
	}
}
