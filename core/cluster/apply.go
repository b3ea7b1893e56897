package cluster

import (
	"fmt"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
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

	// Frozen states share the old record, so each entry modifies its own copy.
	m := logv1.Shallow(s.meta)
	m.Applied = index
	m.AppliedTerm = term
	m.LoggedTime = max(m.LoggedTime, cmd.GetLoggedTime())
	s.meta = m

	tx := &tx{State: s, index: index, term: term, cmd: cmd}
	resp := tx.applyCommand()
	tx.putRecord(metaKey, s.meta)
	return resp
}

func (tx *tx) applyCommand() *logv1.Response {
	if tx.cmd == nil {
		return nil
	}

	tx.expireAnswers()
	if resp := tx.recallAnswer(tx.cmd); resp != nil {
		return resp
	}

	resp := tx.dispatchOp()
	if resp == nil {
		resp = &logv1.Response{}
	}
	tx.settleReservations()
	tx.recordUserChange(resp)
	resp.Revision = tx.index

	// The work that the operation has enabled belongs to the same entry. A step of a drain may touch volumes again.
	tx.placePending()
	tx.repairCopies()
	tx.advanceDrains()
	tx.repairCopies()
	tx.settleReservations()
	if tx.holdersChanged {
		tx.placeFloatingAddresses()
	}

	tx.rememberAnswer(tx.cmd, resp)
	return resp
}

func (tx *tx) initCluster(op *logv1.InitOp) *logv1.Response {
	if tx.meta.ClusterId != "" {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.Initialised)
	}

	tx.meta.ClusterId = op.ClusterId
	tx.meta.Generation = op.Generation
	tx.meta.Settings = op.Settings
	if op.Authority != nil {
		tx.putRecord(caKey, op.Authority)
	}

	defaultNetwork := &logv1.CreateNetworkOp{Name: vmspec.DefaultNetwork, Spec: &logv1.NetworkSpec{Cidr: op.NetworkCidr}}
	if resp := tx.createNetwork(defaultNetwork); resp.Error != nil {
		return resp
	}
	return tx.trustFounder(tx.addNode(op.Node))
}

func refuse(code logv1.ErrorCode, t *text.Template, args ...any) *logv1.Response {
	return &logv1.Response{Error: text.Error(code, "", t, args...)}
}

// refuseField refuses an operation because of one of its fields.
func refuseField(field string, t *text.Template, args ...any) *logv1.Response {
	return &logv1.Response{Error: text.FailedPrecondition(field, t, args...)}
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
