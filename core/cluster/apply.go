package cluster

import (
	"fmt"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Apply takes the entry of the given index and term. Entries come in the order
// of the log, each once; parts of them become part of the state. A nil command (Raft's own entries) only moves the
// index. The answer is the proposer's, and the one that a retry gets.
func (s *State) Apply(index, term uint64, cmd *logv1.Command) *logv1.Response {
	if index <= s.meta.GetApplied() {
		panic(fmt.Sprintf("cluster: entry %d applied after %d", index, s.meta.GetApplied()))
	}
	m := copyMeta(s.meta)
	m.Applied, m.AppliedTerm = index, term
	m.LoggedTime = max(m.LoggedTime, cmd.GetLoggedTime())
	s.meta = m
	resp := s.apply(term, cmd)
	s.put(metaKey, s.meta)
	return resp
}

func (s *State) apply(term uint64, cmd *logv1.Command) *logv1.Response {
	if cmd == nil {
		return nil
	}
	e := entry{index: s.meta.Applied, term: term, cmd: cmd}
	s.forget()
	if resp := s.recall(cmd); resp != nil {
		return resp
	}
	resp := s.do(&e)
	if resp == nil {
		resp = &logv1.Response{}
	}
	s.changed(&e, resp)
	resp.Revision = e.index
	s.placeMore(&e)
	s.drainMore(&e)
	s.remember(cmd, resp)
	return resp
}

// entry is the entry being applied, as the operations see it.
type entry struct {
	index, term uint64
	cmd         *logv1.Command
	events      int
	// about is a VM that is not in the state, because the entry creates or deletes it.
	about *logv1.VM
}

func (e *entry) time() *timestamppb.Timestamp { return e.timeBefore(0) }

// timeBefore is the time so many nanoseconds before the entry, for show only.
func (e *entry) timeBefore(ns int64) *timestamppb.Timestamp {
	t := e.cmd.GetWallTime() - ns
	return &timestamppb.Timestamp{Seconds: t / 1e9, Nanos: int32(t % 1e9)}
}

func (s *State) do(e *entry) *logv1.Response {
	if s.meta.ClusterId == "" && e.cmd.GetInit() == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NotInitialised)
	}
	if resp := s.expired(e); resp != nil {
		return resp
	}
	if err := s.AllowedCommand(e.cmd); err != nil {
		return &logv1.Response{Error: err}
	}
	if resp := s.live(e.cmd.GetSession()); resp != nil {
		return resp
	}
	if resp := s.mayChange(e.cmd); resp != nil {
		return resp
	}
	switch op := e.cmd.GetOp().(type) {
	case *logv1.Command_Init:
		return s.initialise(e, op.Init)
	case *logv1.Command_CreateVm:
		return s.createVM(e, op.CreateVm)
	case *logv1.Command_DeleteVm:
		return s.deleteVM(e, op.DeleteVm)
	case *logv1.Command_Power:
		return s.power(e, op.Power)
	case *logv1.Command_Pause:
		return s.pause(e, op.Pause)
	case *logv1.Command_SessionOp:
		return s.session(e, op.SessionOp)
	case *logv1.Command_AddContainer:
		return s.addContainer(e, op.AddContainer)
	case *logv1.Command_DeleteImage:
		return s.deleteImage(e, op.DeleteImage)
	case *logv1.Command_SetKernel:
		return s.setKernel(e, op.SetKernel)
	case *logv1.Command_Cordon:
		return s.cordon(e, op.Cordon)
	case *logv1.Command_Drain:
		return s.drain(e, op.Drain)
	case *logv1.Command_RestoreNode:
		return s.restoreNode(e, op.RestoreNode)
	case *logv1.Command_AddNode:
		return s.admitNode(e, op.AddNode)
	case *logv1.Command_SetAddress:
		return s.setAddress(e, op.SetAddress)
	case *logv1.Command_CreateToken:
		return s.createToken(e, op.CreateToken)
	case *logv1.Command_DeleteToken:
		return s.deleteToken(e, op.DeleteToken)
	case *logv1.Command_Login:
		return s.login(e)
	case *logv1.Command_SetRole:
		return s.setRole(e, op.SetRole)
	case *logv1.Command_DeleteUser:
		return s.deleteUser(e, op.DeleteUser)
	case *logv1.Command_SetAuthority:
		return s.setAuthority(e, op.SetAuthority)
	case *logv1.Command_RemoveNode:
		return s.removeNode(e, op.RemoveNode)
	case *logv1.Command_HostBoot:
		return s.hostBoot(e, op.HostBoot)
	case *logv1.Command_HostReport:
		return s.hostReport(e, op.HostReport)
	case *logv1.Command_Suspect:
		return s.suspect(e, op.Suspect)
	case *logv1.Command_Level:
		return s.level(e, op.Level)
	case *logv1.Command_Clone:
		return s.cloned(e, op.Clone)
	case *logv1.Command_ConfirmOff:
		return s.confirmOff(e, op.ConfirmOff)
	case *logv1.Command_ConfirmOldOff:
		return s.confirmOldOff(e, op.ConfirmOldOff)
	case *logv1.Command_Fence:
		return s.fence(e, op.Fence)
	case *logv1.Command_Announce:
		return s.announce(e, op.Announce)
	case *logv1.Command_Tag:
		return s.tag(e, op.Tag)
	case *logv1.Command_Collect:
		return s.collect(e)
	case *logv1.Command_Place:
		return nil
	case *logv1.Command_UpdateVm:
		return s.updateVM(e, op.UpdateVm)
	case *logv1.Command_RollbackVm:
		return s.rollbackVM(e, op.RollbackVm)
	case *logv1.Command_BuildVm:
		return s.buildVM(e, op.BuildVm)
	case *logv1.Command_SetHostKey:
		return s.setHostKey(op.SetHostKey)
	case *logv1.Command_SetPins:
		return s.setPins(e, op.SetPins)
	case *logv1.Command_SetSettings:
		return s.setSettings(e, op.SetSettings)
	case *logv1.Command_CreateNetwork:
		return s.createNetwork(e, op.CreateNetwork)
	case *logv1.Command_DeleteNetwork:
		return s.deleteNetwork(e, op.DeleteNetwork)
	case *logv1.Command_CreateVolume:
		return s.createVolume(e, op.CreateVolume)
	case *logv1.Command_GrowVolume:
		return s.growVolume(e, op.GrowVolume)
	case *logv1.Command_DeleteVolume:
		return s.deleteVolume(e, op.DeleteVolume)
	case *logv1.Command_CreateSnapshot:
		return s.createSnapshot(e, op.CreateSnapshot)
	case *logv1.Command_DeleteSnapshot:
		return s.deleteSnapshot(e, op.DeleteSnapshot)
	case *logv1.Command_RestoreSnapshot:
		return s.restoreSnapshot(e, op.RestoreSnapshot)
	case *logv1.Command_CloneSnapshot:
		return s.cloneSnapshot(e, op.CloneSnapshot)
	case *logv1.Command_AddSnapshot:
		return s.addSnapshot(e, op.AddSnapshot)
	case *logv1.Command_SnapshotAdded:
		return s.snapshotAdded(e, op.SnapshotAdded)
	case *logv1.Command_Restore:
		return s.restore(e, op.Restore)
	case *logv1.Command_Settle:
		return s.settle(e, op.Settle)
	case *logv1.Command_Found:
		return s.found(e, op.Found)
	case *logv1.Command_Readmit:
		return s.readmit(e, op.Readmit)
	case *logv1.Command_MigrateVm:
		return s.migrate(e, op.MigrateVm)
	case *logv1.Command_CancelMigration:
		return s.cancelMigration(e, op.CancelMigration)
	case *logv1.Command_Switch:
		return s.switchOver(e, op.Switch)
	case *logv1.Command_TagOnly:
		return s.tagOnly(op.TagOnly)
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.OperationUnknown)
}

func (s *State) initialise(e *entry, op *logv1.InitOp) *logv1.Response {
	if s.meta.ClusterId != "" {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.Initialised)
	}
	s.meta.ClusterId, s.meta.Generation, s.meta.Settings = op.ClusterId, op.Generation, op.Settings
	if op.Authority != nil {
		s.put(caKey, op.Authority)
	}
	return s.trustFounder(e, s.addNode(e, op.Node))
}

func refuse(code logv1.ErrorCode, t *text.Template, args ...any) *logv1.Response {
	return &logv1.Response{Error: text.Error(code, "", t, args...)}
}

// invalid returns an error about a field that is invalid in every state.
func invalid(field string, t *text.Template, args ...any) *logv1.Error {
	return text.Error(logv1.ErrorCode_ERROR_CODE_INVALID, field, t, args...)
}

// refuseField refuses an operation because of one of its fields.
func refuseField(field string, t *text.Template, args ...any) *logv1.Response {
	return &logv1.Response{Error: text.Error(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, field, t, args...)}
}

func vmResponse(vm *logv1.VM) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_Vm{Vm: vm}}
}

func nodeResponse(n *logv1.Node) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_Node{Node: n}}
}

func artifactResponse(a *logv1.ArtifactRecord) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_Artifact{Artifact: a}}
}
