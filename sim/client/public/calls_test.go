package public

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/frontend"
)

// withoutCall lists the changes for which CallFor returns no call, by the reason. Only their rights are checked.
var withoutCall = map[string]string{
	"the checker sends it itself":    "BatchCreateVMs",
	"it replaces the node":           "CreateCluster JoinCluster RejoinCluster",
	"it calls a host":                "AcceptShare AdoptOrphanedDisk DeleteOrphanedDisk SignalVM WriteVMConsole UnblockService",
	"it needs the keyring or restic": "EnableBackups GetRecoverySheet GetProjectFiles EnsureHostKey ReplaceAuthority",
}

// variantsOf returns commands with an operation, whose switches and kinds have each value that selects a method.
func variantsOf(op protoreflect.FieldDescriptor) (variants []*logv1.Command) {
	for bits := range 8 {
		cmd := &logv1.Command{}
		message := cmd.ProtoReflect().Mutable(op).Message().Interface()
		for _, name := range []protoreflect.Name{"run", "paused", "cordoned", "vote", "end"} {
			Set(message, name, bits&1 != 0)
		}
		Set(message, "restart", bits&2 != 0)
		Set(message, "id", uint64(bits&2))
		Set(message, "kind", protoreflect.EnumNumber(bits))
		variants = append(variants, cmd)
	}
	return variants
}

func TestEachChangeOfTheAPIHasACall(t *testing.T) {
	var covered []string
	for _, names := range withoutCall {
		covered = append(covered, strings.Fields(names)...)
	}

	ops := (&logv1.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	for i := range ops.Len() {
		for _, cmd := range variantsOf(ops.Get(i)) {
			if call, _ := CallFor(cmd); call != nil {
				covered = append(covered, string(frontend.MethodOf(call.Request).Name()))
			}
		}
	}

	for _, method := range frontend.Methods {
		isStream := method.IsStreamingClient() || method.IsStreamingServer()
		if !isStream && !method.IsRead() && !slices.Contains(covered, string(method.Name())) {
			t.Errorf("no simulated user calls %s: add it to requestFor", method.Name())
		}
	}
}

// In each request of the API, the field "revision" is the precondition Command.if_revision.
func TestNoOperationUsesTheNameOfThePrecondition(t *testing.T) {
	ops := (&logv1.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	for i := range ops.Len() {
		op := ops.Get(i).Message()
		if op.Fields().ByName("revision") != nil {
			t.Errorf("%s has the field \"revision\": name it after the object whose revision it is", op.Name())
		}
	}
}

func TestCallLeavesOutWhatItsRequestLacks(t *testing.T) {
	stop := &logv1.Command{IfUid: "1-7", Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "pod", Container: "db"}}}
	want := &blixardv1.StopVMRequest{Name: "pod/db", Uid: "1-7"}
	if call, isComplete := CallFor(stop); !isComplete || !proto.Equal(call.Request, want) {
		t.Errorf("got %v (complete: %t), want %v", call.Request, isComplete, want)
	}

	stop.Tags = &logv1.TagChange{Labels: map[string]string{"env": "test"}}
	if call, isComplete := CallFor(stop); isComplete || len(call.Meant.Tags.GetLabels()) > 0 {
		t.Errorf("StopVM has no labels, and the call means %v (complete: %t)", call.Meant, isComplete)
	}
}
