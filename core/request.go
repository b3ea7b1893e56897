package core

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// clients tracks the pending mutations of this server's clients. Each is proposed or forwarded
// repeatedly until this server applies its entry. Duplicates are harmless, because Apply executes a
// request id only once.
type clients struct {
	waiting map[string]*mutation // by principal and request id
	order   []string             // keys of waiting, oldest first
}

// mutation is a command that waits to be applied. A client that retries adds another reply.
type mutation struct {
	cmd        *logv1.Command
	replies    []reply
	proposedAt int64
	retryDelay int64 // from proposedAt to the next submission
	// skipped is set if a snapshot replaced entries that may have executed the request.
	skipped bool
}

type reply struct {
	id       uint64
	deadline int64
}

type read struct {
	id       uint64
	vm       string // if set, read only this VM
	deadline int64
}

const (
	defaultTimeout = 30 * second

	// The delay between the submissions of a mutation doubles, because they add to the load of a leader that is merely behind.
	proposalRetry    = second
	maxProposalRetry = 8 * second

	outcomeAdvice = "look at 'blixard cluster status'; retry with the same request id, which executes it at most once"
)

func (c *clients) init() { c.waiting = map[string]*mutation{} }

func requestKey(cmd *logv1.Command) string { return cmd.Principal + "\x00" + cmd.RequestId }

// handleRequest dispatches a client's watch, read or mutation.
func (s *server) handleRequest(r Request) {
	deadline := s.now.Boot + cmp.Or(r.Timeout, defaultTimeout)
	switch {
	case r.Command == nil && r.After != 0:
		s.watches.addWatcher(s, watcher{id: r.ID, after: r.After, deadline: deadline})
	case r.Command == nil && r.Stale:
		s.answerRead(r.ID, r.VM)
	case r.Command == nil:
		s.rounds.queueRead(read{id: r.ID, vm: r.VM, deadline: deadline})
	case r.Command.RequestId == "":
		s.replyError(r.ID, logv1.ErrorCode_ERROR_CODE_INVALID, "the request has no request id", "send one of the form REVISION-RANDOM")
	default:
		s.clients.addMutation(s, r, deadline)
	}
}

// answerRead replies with the named VM, or with the whole current state if vm is empty.
func (s *server) answerRead(id uint64, vm string) {
	r := Reply{ID: id}
	if vm == "" {
		r.View = s.frozenView()
	} else if bug := cluster.Catch("get_vm", func() { r.VMDetails = s.state.VMDetails(vm) }); bug != nil {
		// The status is derived here, so a panic would end each server that a client tries.
		r.Error = text.Error(logv1.ErrorCode_ERROR_CODE_INTERNAL, "", text.RequestHitBug, bug.Cause)
		r.Response = &logv1.Response{Error: r.Error}
	}
	s.out.Replies = append(s.out.Replies, r)
}

// addMutation submits the command of a request, unless the same request is already pending.
func (c *clients) addMutation(s *server, request Request, deadline int64) {
	key := requestKey(request.Command)
	pending := c.waiting[key]
	if pending == nil {
		pending = &mutation{cmd: request.Command}
		c.waiting[key] = pending
		c.order = append(c.order, key)
		s.submitMutation(pending, proposalRetry)
	}

	if !bytes.Equal(pending.cmd.PayloadHash, request.Command.PayloadHash) {
		mark.Reach("requests: another request has the id of a pending one")
		s.replyError(request.ID, logv1.ErrorCode_ERROR_CODE_REQUEST_ID_REUSED,
			"the request id is in use, for another request", "use a new request id")
		return
	}
	pending.replies = append(pending.replies, reply{id: request.ID, deadline: deadline})
}

// submitMutation proposes m if this server is the leader, and otherwise forwards it to the leader.
// Without an answer, m is submitted again after retryDelay.
func (s *server) submitMutation(m *mutation, retryDelay int64) {
	m.proposedAt = s.now.Boot
	m.retryDelay = retryDelay
	if s.leading != nil {
		s.leading.queueRequest(m.cmd)
		return
	}

	if to := s.leaderID(); to != 0 {
		forward := &logv1.Forward{Commands: []*logv1.Command{m.cmd}}
		envelope := &logv1.Envelope{Body: &logv1.Envelope_Forward{Forward: forward}}
		s.sendMessage(Message{To: to, Address: s.addressOf(to), Envelope: envelope})
	}
}

// handleForward proposes the client mutations that another server has forwarded.
func (s *server) handleForward(f *logv1.Forward) {
	if s.leading == nil {
		return // the sender repeats them
	}
	for _, cmd := range f.GetCommands() {
		// The operation of a newer release gets a refusal, so that its client does not wait.
		isNewer := cmd.GetOp() == nil && len(cmd.ProtoReflect().GetUnknown()) > 0
		if cmd.GetRequestId() != "" && (ClientOp(cmd) || isNewer) {
			s.leading.queueRequest(cmd)
		}
	}
}

// ClientOp reports whether a client may send the command. A leader proposes all others.
func ClientOp(cmd *logv1.Command) bool {
	switch cmd.GetOp().(type) {
	case nil, *logv1.Command_Init, *logv1.Command_HostBoot, *logv1.Command_HostReport, *logv1.Command_Suspect,
		*logv1.Command_Fence, *logv1.Command_PruneArtifacts, *logv1.Command_Place, *logv1.Command_RecordDuplicateNode,
		*logv1.Command_MaxClusterVersion, *logv1.Command_Restore, *logv1.Command_Switchover, *logv1.Command_RepairCopies,
		*logv1.Command_Absence:
		return false
	}
	return true
}

// answerInstalled sends the stored answer to the clients that wait for the command of the last entry. cmd may be nil.
func (c *clients) answerInstalled(s *server, cmd *logv1.Command) {
	if cmd.GetRequestId() == "" {
		return
	}

	key := requestKey(cmd)
	pending := c.waiting[key]
	if pending == nil || !bytes.Equal(pending.cmd.PayloadHash, cmd.PayloadHash) { // another request may have the same id
		return
	}

	delete(c.waiting, key)
	resp := s.state.Answer(cmd)

	// The entry that executed the request may be in a snapshot, and its stored answer may have expired since.
	isOutcomeUnknown := pending.skipped && resp.GetError().GetCode() == logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED
	for _, r := range pending.replies {
		if isOutcomeUnknown {
			mark.Reach("requests: a snapshot has skipped a request whose answer has expired")
			s.replyError(r.id, logv1.ErrorCode_ERROR_CODE_NO_QUORUM,
				"this server missed the answer to the request: it may or may not have been executed", outcomeAdvice)
			continue
		}
		s.out.Replies = append(s.out.Replies, Reply{ID: r.id, Response: resp})
	}
}

// resubmitAll submits all pending mutations again, oldest first.
func (c *clients) resubmitAll(s *server) {
	for _, key := range c.order {
		if m := c.waiting[key]; m != nil {
			s.submitMutation(m, proposalRetry)
		}
	}
}

// handleSnapshot resubmits the pending mutations, because the installed snapshot may have skipped
// their entries. Apply answers executed ones with their stored responses.
func (c *clients) handleSnapshot(n *Node) {
	for _, m := range c.waiting { // any order: mutations are independent
		m.skipped = true
	}
	c.resubmitAll(n.server)
}

// expireAndRetry fails the requests that have timed out, and resubmits mutations that may have been
// lost.
func (c *clients) expireAndRetry(n *Node) {
	c.order = slices.DeleteFunc(c.order, func(key string) bool { return c.waiting[key] == nil })
	for _, key := range c.order {
		pending := c.waiting[key]
		if pending == nil {
			continue // a request that was repeated after its answer is listed twice
		}

		pending.expireReplies(n)
		if len(pending.replies) == 0 {
			delete(c.waiting, key)
		} else if n.now.Boot-pending.proposedAt >= pending.retryDelay {
			n.server.submitMutation(pending, min(2*pending.retryDelay, maxProposalRetry))
		}
	}
}

// expireReplies answers and drops the requests for this mutation that have timed out.
func (m *mutation) expireReplies(n *Node) {
	m.replies = slices.DeleteFunc(m.replies, func(r reply) bool {
		if n.now.Boot < r.deadline {
			return false
		}
		n.replyError(r.id, logv1.ErrorCode_ERROR_CODE_NO_QUORUM,
			"no leader confirmed the request in time: it may or may not have been executed", outcomeAdvice)
		return true
	})
}

func (n *Node) replyError(id uint64, code logv1.ErrorCode, message, advice string) {
	e := &logv1.Error{Code: code, Message: message, Advice: advice}
	n.out.Replies = append(n.out.Replies, Reply{ID: id, Error: e, Response: &logv1.Response{Error: e}})
}
