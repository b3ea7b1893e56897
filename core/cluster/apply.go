package cluster

import (
	"fmt"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Apply applies one log entry, and returns the response for its client. A retry of the request gets
// the same response.
//
// Entries must be applied once each, in log order. The state retains parts of cmd. A nil cmd, for
// Raft's own entries, only advances the index.
func (s *State) Apply(index, term uint64, cmd *logv1.Command) *logv1.Response {
	if index <= s.meta.GetApplied() {
		panic(fmt.Sprintf("cluster: entry %d applied after %d", index, s.meta.GetApplied()))
	}
	m := copyMeta(s.meta)
	m.Applied, m.AppliedTerm = index, term
	m.LoggedTime = max(m.LoggedTime, cmd.GetLoggedTime())
	s.meta = m
	resp := s.applyCommand(term, cmd)
	s.putRecord(metaKey, s.meta)
	return resp
}

func (s *State) applyCommand(term uint64, cmd *logv1.Command) *logv1.Response {
	if cmd == nil {
		return nil
	}
	e := entry{index: s.meta.Applied, term: term, cmd: cmd}
	s.expireAnswers()
	if resp := s.recallAnswer(cmd); resp != nil {
		return resp
	}
	resp := s.dispatchOp(&e)
	if resp == nil {
		resp = &logv1.Response{}
	}
	s.recordUserChange(&e, resp)
	resp.Revision = e.index
	s.placePending(&e)
	s.advanceDrains(&e)
	s.rememberAnswer(cmd, resp)
	return resp
}

// entry is the entry being applied, as the operations see it.
type entry struct {
	index, term uint64
	cmd         *logv1.Command
	eventCount  int
	// subjectVM is the VM that the entry creates. Events take its uid from here while it is
	// not in the state.
	subjectVM *logv1.VM
}

func (e *entry) wallTime() *timestamppb.Timestamp { return e.timeBefore(0) }

// timeBefore returns the wall time ns nanoseconds before the entry.
func (e *entry) timeBefore(ns int64) *timestamppb.Timestamp {
	t := e.cmd.GetWallTime() - ns
	return &timestamppb.Timestamp{Seconds: t / 1e9, Nanos: int32(t % 1e9)}
}

func (s *State) dispatchOp(e *entry) *logv1.Response {
	if s.meta.ClusterId == "" && e.cmd.GetInit() == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NotInitialised)
	}
	if resp := s.checkRequestID(e); resp != nil {
		return resp
	}
	if err := s.AllowedCommand(e.cmd); err != nil {
		return &logv1.Response{Error: err}
	}
	if resp := s.checkSession(e.cmd.GetSession()); resp != nil {
		return resp
	}
	if resp := s.checkPreconditions(e.cmd); resp != nil {
		return resp
	}
	if err := s.CheckQuota(e.cmd); err != nil {
		return &logv1.Response{Error: err}
	}
	switch op := e.cmd.GetOp().(type) {
	case *logv1.Command_Init:
		return s.initCluster(e, op.Init)
	case *logv1.Command_CreateVm:
		return s.createVM(e, op.CreateVm)
	case *logv1.Command_DeleteVm:
		return s.deleteVM(e, op.DeleteVm)
	case *logv1.Command_Power:
		return s.powerVM(e, op.Power)
	case *logv1.Command_Pause:
		return s.pauseVM(e, op.Pause)
	case *logv1.Command_SessionOp:
		return s.applySessionOp(e, op.SessionOp)
	case *logv1.Command_AddContainer:
		return s.addContainer(e, op.AddContainer)
	case *logv1.Command_DeleteImage:
		return s.deleteImage(e, op.DeleteImage)
	case *logv1.Command_SetKernel:
		return s.setKernel(e, op.SetKernel)
	case *logv1.Command_Cordon:
		return s.cordonNode(e, op.Cordon)
	case *logv1.Command_Drain:
		return s.startDrain(e, op.Drain)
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
		return s.setSuspect(e, op.Suspect)
	case *logv1.Command_Level:
		return s.setNodeLevel(e, op.Level)
	case *logv1.Command_Clone:
		return s.recordClone(e, op.Clone)
	case *logv1.Command_ConfirmOff:
		return s.confirmOff(e, op.ConfirmOff)
	case *logv1.Command_ConfirmOldOff:
		return s.confirmOldOff(e, op.ConfirmOldOff)
	case *logv1.Command_Fence:
		return s.applyFence(e, op.Fence)
	case *logv1.Command_Announce:
		return s.announceArtifact(e, op.Announce)
	case *logv1.Command_Tag:
		return s.tagArtifact(e, op.Tag)
	case *logv1.Command_Collect:
		return s.collectGarbage(e)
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
		return s.restoreCluster(e, op.Restore)
	case *logv1.Command_Settle:
		return s.settleCluster(e, op.Settle)
	case *logv1.Command_Found:
		return s.recordFoundVMs(e, op.Found)
	case *logv1.Command_Readmit:
		return s.readmitNode(e, op.Readmit)
	case *logv1.Command_MigrateVm:
		return s.migrateVM(e, op.MigrateVm)
	case *logv1.Command_CancelMigration:
		return s.cancelMigration(e, op.CancelMigration)
	case *logv1.Command_Switch:
		return s.switchOver(e, op.Switch)
	case *logv1.Command_TagOnly:
		return s.tagOnly(op.TagOnly)
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.OperationUnknown)
}

func (s *State) initCluster(e *entry, op *logv1.InitOp) *logv1.Response {
	if s.meta.ClusterId != "" {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.Initialised)
	}
	s.meta.ClusterId, s.meta.Generation, s.meta.Settings = op.ClusterId, op.Generation, op.Settings
	if op.Authority != nil {
		s.putRecord(caKey, op.Authority)
	}
	return s.trustFounder(e, s.addNode(e, op.Node))
}

func refuse(code logv1.ErrorCode, t *text.Template, args ...any) *logv1.Response {
	return &logv1.Response{Error: text.Error(code, "", t, args...)}
}

// invalidField returns an error about a field that is invalid in every state.
func invalidField(field string, t *text.Template, args ...any) *logv1.Error {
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
