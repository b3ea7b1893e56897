package cluster

import (
	"fmt"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Apply executes a command as the entry at an index, and returns the response for its client. A retry of the
// request gets the same response. Only forks and new states execute commands: see [Batch] and [State.Install].
//
// The state retains parts of cmd. A nil cmd, for Raft's own entries, only advances the index.
func (s *State) Apply(index, term uint64, cmd *logv1.Command) *logv1.Response {
	tx := s.beginEntry(s.ReadOnlyCopy(), index, term, cmd)
	resp := tx.applyCommand()
	tx.endEntry()
	return resp
}

// beginEntry returns the tx of the next entry. before is equal to s, and does not change during the entry.
func (s *State) beginEntry(before *State, index, term uint64, cmd *logv1.Command) *tx {
	if index <= s.meta.GetApplied() {
		panic(fmt.Sprintf("cluster: entry %d applied after %d", index, s.meta.GetApplied()))
	}

	// Frozen states share the old record, so each entry modifies its own copy.
	meta := logv1.Shallow(s.meta)
	meta.Applied = index
	meta.AppliedTerm = term
	meta.LoggedTime = max(meta.LoggedTime, cmd.GetLoggedTime())
	s.meta = meta
	return &tx{State: s, before: before, index: index, term: term, cmd: cmd}
}

func (tx *tx) endEntry() {
	tx.settleRoots()
	tx.raiseRevisions()
	tx.raiseHostRevisions()
	tx.storeRecord(metaKey, tx.meta)
}

// applyCommand executes the entry's command at most once, and returns its response.
func (tx *tx) applyCommand() *logv1.Response {
	if tx.cmd == nil {
		return nil
	}

	// A retried request can be in the log more than once. Only its first entry is executed.
	tx.runTask(task{kind: AnswersTask}, tx.expireAnswers)
	if resp := tx.Answer(tx.cmd); resp != nil {
		return resp
	}

	resp := tx.dispatchOp()
	if resp == nil {
		resp = &logv1.Response{}
	}
	tx.settleReservations()
	tx.recordUserChange(resp)
	tx.reviseResult(resp)
	resp.Revision = tx.index

	tx.applyConsequences()
	tx.rememberAnswer(tx.cmd, resp)
	return resp
}

// applyConsequences does the work that the operation has enabled, in the same entry.
func (tx *tx) applyConsequences() {
	tx.noteTrialData()

	// Unplaced VMs get capacity before the drains, because they are down while the drained VMs still run.
	tx.placePending()
	tx.repairCopies()

	// A step of a drain may touch volumes again.
	tx.advanceDrains()
	tx.repairCopies()

	tx.settleReservations()
	tx.chooseStandbys()
	if tx.holdersChanged {
		tx.runTask(task{kind: AddressesTask}, tx.placeFloatingAddresses)
	}
}

// initCluster gives a new cluster its identity, its settings, the default network and the first node.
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

	added := tx.addNode(op.Node)
	return tx.trustFounder(added)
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
