package check

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	rpcclient "github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/sim/client/public"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/frontend"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// apiChecker compares each call of the public API with what its caller has meant. It judges the calls of clients, and
// makes further ones on copies of the state (api_trials.go). Its expectations come from docs/spec/api.md and
// docs/spec/security.md, and use no table or conversion of package rpc.
type apiChecker struct {
	*env
	rand        *rand.Rand
	drawCommand func() *logv1.Command
	// The payload hash of a command and its content must determine each other.
	payloadByHash, hashByPayload map[string]string
}

// The promises about the API, besides those about rights and the options of reads.
const (
	SubmitsRequest = "the API submits what a client has asked for"
	AnswersTruly   = "an answer of the API agrees with the records"
	HidesValues    = "an answer has no value that its caller may not read"
)

func (ck *apiChecker) subscribe(w *env) {
	ck.env = w
	ck.rand = w.Stream("api")
	ck.drawCommand = w.clients.CommandSource("api commands")
	ck.payloadByHash = map[string]string{}
	ck.hashByPayload = map[string]string{}

	on(w, func(e world.CallEnded) { ck.checkCall(e.Call, e.Daemon.Node.View) })
	on(w, func(e world.StateSeen) {
		if e.Applied {
			ck.checkRecentRights(e.Machine, e.State)
			ck.maybeTry(e.Machine.Daemon)
		}
	})
}

// fail breaks a promise, unless why is empty.
func (ck *apiChecker) fail(promise string, call *frontend.Call, why string) {
	if why != "" {
		ck.FailRun(promise, "%s at %s: %s\nrequest: %.2000v\ncredential: %v\nerror: %v",
			frontend.MethodOf(call.Request).Name(), call.Status.Identity.Name, why, call.Request, call.Credential, call.Err)
	}
}

// checkCall judges a call that has ended. state returns the frozen state of its server.
func (ck *apiChecker) checkCall(call *frontend.Call, state func() *cluster.State) {
	ck.checks["api"]++
	ck.checkAdmission(call)
	ck.fail(AnswersTruly, call, wrongCode(call.Err))
	if !call.IsAdmitted {
		return
	}

	ck.fail(HidesValues, call, findLeak(call))
	switch {
	case call.Handler.HasFailed && connect.CodeOf(call.Err) == connect.CodeUnavailable:
	// The client repeats the call.
	case call.Meant == nil:
		ck.checkRead(call)
	case len(call.Commands) == 0:
		ck.fail(SubmitsRequest, call, wrongRefusal(call, state()))
	default:
		ck.fail(SubmitsRequest, call, ck.wrongCommand(call, call.Commands[0]))
		ck.fail(AnswersTruly, call, wrongResult(call))
	}
}

// wrongCommand describes how a submitted command differs from what the caller has meant, or returns "".
func (ck *apiChecker) wrongCommand(call *frontend.Call, cmd *logv1.Command) string {
	got := public.Normalize(cmd)
	want := public.Normalize(call.Meant)
	if op := want.GetConfirmOldOff(); op != nil {
		op.NodeIds = oldMachinesAmong(call.Handler.State, op.NodeIds)
	}

	caller := principalOf(call)
	switch {
	case !logv1.Equal(got, want):
		return fmt.Sprintf("the command is %v, want %v", got, want)
	case call.Meant.RequestId != "" && cmd.RequestId != call.Meant.RequestId:
		return "the command has the request id " + cmd.RequestId
	case cmd.Credential == nil || cmd.Principal == "":
		return "the command has no sender"
	case cmd.GetConfirmOff() != nil && cmd.GetConfirmOff().Epoch == 0 && call.Responses[0].GetNode().GetHost().GetEpoch() > 1:
		return "the confirmation names no epoch"
	case hasShareOfUser(requestedSpec(cmd)):
		return "the caller is not the user of a share"
	}

	// The owner of a server sets roles with the server's own rights.
	actsAsServer := call.IsLocal && call.Credential.Owner && cmd.GetSetRole() != nil
	hasCallersName := caller.Name == "" || cmd.Principal == caller.Name
	if !hasCallersName || (!actsAsServer && !logv1.Equal(cmd.Credential, call.Credential)) {
		return fmt.Sprintf("the command is from %s with %v", cmd.Principal, cmd.Credential)
	}
	return ck.wrongHash(cmd)
}

// oldMachinesAmong returns the sorted ids that belong to the machines of a restored backup.
func oldMachinesAmong(state *cluster.State, ids []uint64) (old []uint64) {
	for _, node := range state.Meta().GetRecovery().GetOldMachines() {
		if slices.Contains(ids, node.Id) {
			old = append(old, node.Id)
		}
	}
	slices.Sort(old)
	return old
}

// wrongHash checks that a repeated request would get its first answer, and that no other request would.
func (ck *apiChecker) wrongHash(cmd *logv1.Command) string {
	content := &logv1.Command{Op: cmd.Op, IfUid: cmd.IfUid, Tags: cmd.Tags, Project: cmd.Project}
	if cmd.GetPutSecret() != nil { // each attempt is encrypted differently
		content = proto.CloneOf(content)
		content.GetPutSecret().Encrypted = nil
	}
	payload := string(logv1.Encode(content))
	hash := string(cmd.PayloadHash)

	if other, ok := ck.payloadByHash[hash]; ok && other != payload {
		return "another request had the same payload hash"
	}
	if other, ok := ck.hashByPayload[payload]; ok && other != hash {
		return "the same request had another payload hash"
	}
	ck.payloadByHash[hash] = payload
	ck.hashByPayload[payload] = hash
	return ""
}

// refusalIn returns the error with which a state would answer the command of a call.
func refusalIn(state *cluster.State, call *frontend.Call) *logv1.Error {
	cmd := proto.CloneOf(call.Meant)
	cmd.RequestId = ""
	cmd.Principal = principalOf(call).Name
	cmd.Credential = call.Credential
	if op := cmd.GetCreateToken(); op != nil {
		op.Hash = "new"
	}
	return state.Fork().Apply(state.Revision()+1, state.Meta().AppliedTerm, cmd).GetError()
}

// wrongRefusal judges a change that its handler has not submitted.
func wrongRefusal(call *frontend.Call, state *cluster.State) string {
	switch {
	case call.Err == nil:
		return "the call succeeds without a command"
	case refusalIn(state, call) == nil && !breaksRuleOfAPI(call, state):
		return "the handler refuses a request that the cluster would execute"
	}
	return ""
}

// breaksRuleOfAPI reports whether a request breaks one of the rules that only handlers enforce.
func breaksRuleOfAPI(call *frontend.Call, state *cluster.State) bool {
	cmd := call.Meant
	replacesTags := slices.Contains(cmd.Tags.GetRemoveLabels(), "*") || slices.Contains(cmd.Tags.GetRemoveAnnotations(), "*")
	if replacesTags && cmd.IfRevision == 0 {
		return true
	}

	switch op := newest.OpOf(cmd).(type) {
	case *logv1.CreateVMOp:
		return (op.Stopped && op.AwaitClient) || hasShareOfUser(op.Spec)
	case *logv1.UpdateVMOp:
		return hasShareOfUser(op.Spec) || hadShareOfUser(state, op.Name)
	case *logv1.RollbackVMOp:
		return hadShareOfUser(state, op.Name)
	case *logv1.RemoveNodeOp:
		return op.Evict && op.Name == call.Status.Identity.Name
	case *logv1.CreateTokenOp:
		user := state.User(op.Name)
		return op.Kind == logv1.TokenKind_TOKEN_KIND_USER && user != nil && user.Role != op.Role
	}
	return false
}

func requestedSpec(cmd *logv1.Command) *blixardv1.VMSpec {
	return cmp.Or(cmd.GetCreateVm().GetSpec(), cmd.GetUpdateVm().GetSpec())
}

// hasShareOfUser reports whether a spec needs the rights of a local user. No simulated caller is such a user.
func hasShareOfUser(spec *blixardv1.VMSpec) bool {
	return slices.ContainsFunc(bootspec.Containers(spec), func(container bootspec.Container) bool {
		return slices.ContainsFunc(container.Spec.GetShares(), func(share *blixardv1.Share) bool { return share.User != "" })
	})
}

func hadShareOfUser(state *cluster.State, vm string) bool {
	return hasShareOfUser(state.VM(vm).GetSpec()) ||
		slices.ContainsFunc(state.History(vm), func(old *logv1.Generation) bool { return hasShareOfUser(old.Spec) })
}

// publicErrors has the reason and the code of each refusal (docs/spec/api.md).
var publicErrors = map[logv1.ErrorCode]struct {
	reason string
	code   connect.Code
}{
	logv1.ErrorCode_ERROR_CODE_INVALID:             {"Invalid", connect.CodeInvalidArgument},
	logv1.ErrorCode_ERROR_CODE_NOT_FOUND:           {"NotFound", connect.CodeNotFound},
	logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS:      {"AlreadyExists", connect.CodeAlreadyExists},
	logv1.ErrorCode_ERROR_CODE_CONFLICT:            {"Conflict", connect.CodeAborted},
	logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION: {"FailedPrecondition", connect.CodeFailedPrecondition},
	logv1.ErrorCode_ERROR_CODE_EXHAUSTED:           {"Exhausted", connect.CodeResourceExhausted},
	logv1.ErrorCode_ERROR_CODE_REQUEST_ID_REUSED:   {"RequestIdReused", connect.CodeAborted},
	logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED:  {"RequestIdExpired", connect.CodeFailedPrecondition},
	logv1.ErrorCode_ERROR_CODE_NO_QUORUM:           {"NoQuorum", connect.CodeUnavailable},
	logv1.ErrorCode_ERROR_CODE_SHUTTING_DOWN:       {"ShuttingDown", connect.CodeUnavailable},
	logv1.ErrorCode_ERROR_CODE_COMPACTED:           {"Compacted", connect.CodeOutOfRange},
	logv1.ErrorCode_ERROR_CODE_TIMED_OUT:           {"TimedOut", connect.CodeDeadlineExceeded},
	logv1.ErrorCode_ERROR_CODE_INTERNAL:            {"Internal", connect.CodeInternal},
	logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED:     {"Unauthenticated", connect.CodeUnauthenticated},
	logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED:   {"PermissionDenied", connect.CodePermissionDenied},
}

// wrongCode checks that an error, which may be nil, is a documented one.
func wrongCode(err error) string {
	if err == nil {
		return ""
	}

	reason := rpcclient.ErrorDetail(err).GetReason()
	for _, known := range publicErrors { // any order: reasons are unique
		if known.reason == reason && known.code == connect.CodeOf(err) {
			return ""
		}
	}
	return fmt.Sprintf("the reason %q does not go with the code", reason)
}

// wrongResult compares the answer to a change with the node's response.
func wrongResult(call *frontend.Call) string {
	response := call.Responses[len(call.Responses)-1]
	if id := call.Meant.RequestId; id != "" && call.Header.Get("Blixard-Request-Id") != id {
		return "the answer lacks the request id"
	}
	if revision, _ := strconv.ParseUint(call.Header.Get("Blixard-Revision"), 10, 64); revision < response.Revision {
		return fmt.Sprintf("the answer has the revision %d, and the change has %d", revision, response.Revision)
	}

	if refusal := response.Error; refusal != nil {
		got := rpcclient.ErrorDetail(call.Err)
		hasSameText := got.GetMessage() == refusal.Message && got.GetAdvice() == refusal.Advice && got.GetField() == refusal.Field
		if got.GetReason() != publicErrors[refusal.Code].reason || !hasSameText {
			return fmt.Sprint("the node has answered ", refusal)
		}
		return ""
	}
	if call.Meant.GetLogin() != nil { // the answer is a certificate, and the simulated cluster has no CA
		return ""
	}
	if call.Err != nil {
		return "the call fails, and its command was executed"
	}

	message := response.ProtoReflect()
	result := message.WhichOneof(message.Descriptor().Oneofs().ByName("result"))
	if result == nil {
		return ""
	}
	return wrongResource(call, call.Answer, message.Get(result).Message().Interface())
}
