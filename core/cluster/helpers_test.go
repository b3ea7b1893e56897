package cluster

import (
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	codeInvalid      = logv1.ErrorCode_ERROR_CODE_INVALID
	codeNotFound     = logv1.ErrorCode_ERROR_CODE_NOT_FOUND
	codeExists       = logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS
	codePrecondition = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
)

// fixture is a driver for one test. The ids, epochs, revisions, term and generation all differ, so
// that a test notices when one is used for another.
type fixture struct {
	*driver
	t *testing.T
}

// fixtureSettings lets each volume reserve its whole size, so that tests can use round numbers.
func fixtureSettings() *logv1.Settings {
	return edited(record.DefaultSettings(), fields{"VcpuOvercommitMilli": 4000, "DiskOvercommitMilli": 1000})
}

// newFixture returns a cluster of generation 7 in term 9. The node "server" is its only voter and
// has aKernel. The hosts are added by addHost.
func newFixture(t *testing.T, hosts ...string) fixture {
	f := fixture{&driver{State: New(), index: 100, term: 9, wall: 1_700_000_000e9 + 5, qemu: true}, t}
	f.Reconfigure(f.index, f.term, []uint64{FirstID}, nil, nil)
	f.known.tampered = true // every test has the same first entries
	f.apply(&logv1.InitOp{
		ClusterId: "c", Generation: 7, Settings: fixtureSettings(),
		Node: &logv1.AddNodeOp{Name: "server", Address: "server:1", Server: true, Level: Level},
	})
	f.apply(&logv1.AnnounceOp{Digest: aKernel.Digest, Size: aKernel.Size, NodeId: FirstID})
	for _, name := range hosts {
		f.addHost(name)
	}
	f.known.tampered = false
	f.records.Scan(func(_ string, r storedRecord) bool {
		f.known.names.Add(r.msg)
		return true
	})
	return f
}

// addHost adds and boots a host with 8 vCPUs, 8192 MiB of memory, 50000 MiB of disk, QEMU and Nix.
// The first host is in epoch 2, the next in epoch 3, and so on.
func (f fixture) addHost(name string, changes ...func(*logv1.HostFacts)) uint64 {
	f.t.Helper()
	id := f.accept(&logv1.AddNodeOp{Name: name, Address: name + ":1", Host: true, Level: Level}).GetNode().Id
	facts := f.hostFacts()
	facts.Capacity = &logv1.Resources{Vcpus: 8, MemoryMib: 8192, DiskMib: 50000}
	facts.Nix, facts.MachineIds, facts.Labels = true, []string{"dmi:" + name}, map[string]string{"host": name}
	for _, change := range changes {
		change(facts)
	}
	for epoch := range uint64(len(f.hostsByID()) + 1) {
		if epoch > 0 {
			f.fenceHost(id, false)
		}
		f.apply(&logv1.HostBootOp{NodeId: id, BootId: "boot-" + name, Epoch: epoch, Facts: facts})
	}
	f.reportNetwork(id, rootNetwork(name))
	return id
}

// rootNetwork returns the report of a host with root, whose key is derived from its name.
func rootNetwork(name string) *logv1.HostNetwork {
	return &logv1.HostNetwork{Mode: logv1.NetworkMode_NETWORK_MODE_ROOT, PublicKey: fmt.Appendf(nil, "%32s", name), Port: 1}
}

func (f fixture) reportNetwork(id uint64, report *logv1.HostNetwork) {
	h := f.Node(id).Host
	f.apply(&logv1.HostReportOp{NodeId: id, BootId: h.BootId, Epoch: h.Epoch, Network: report})
}

// commandOf wraps an operation, such as a *logv1.PowerOp, in a command. A command is returned as it is.
func commandOf(op proto.Message) *logv1.Command {
	if cmd, ok := op.(*logv1.Command); ok {
		return cmd
	}
	cmd := &logv1.Command{}
	ops := cmd.ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	for i := range ops.Len() {
		if ops.Get(i).Message() == op.ProtoReflect().Descriptor() {
			cmd.ProtoReflect().Set(ops.Get(i), protoreflect.ValueOfMessage(op.ProtoReflect()))
			return cmd
		}
	}
	panic(fmt.Sprintf("%T is not an operation", op))
}

// apply applies an operation of the leader or of a host, a second after the last one.
func (f fixture) apply(op proto.Message) *logv1.Response {
	f.wall += 1e9
	return f.applyNext(commandOf(op))
}

// request applies an operation as a request of the user alice, a second after the last one.
func (f fixture) request(op proto.Message) *logv1.Response {
	cmd := commandOf(op)
	cmd.Principal = "alice"
	f.wall += 1e9
	return f.sendRequest(cmd)
}

// accept sends a request that must succeed.
func (f fixture) accept(op proto.Message) *logv1.Response {
	f.t.Helper()
	r := f.request(op)
	wantAccepted(f.t, r)
	return r
}

// refuse sends a request that must fail with an error about no field, and change nothing.
func (f fixture) refuse(op proto.Message, code logv1.ErrorCode, reason *text.Template, args ...any) {
	f.t.Helper()
	f.refuseField(op, code, "", reason, args...)
}

// refuseField sends a request that must fail with an error about a field, and change nothing.
func (f fixture) refuseField(op proto.Message, code logv1.ErrorCode, field string, reason *text.Template, args ...any) {
	f.t.Helper()
	wantProto(f.t, f.ignore(op).GetError(), text.Error(code, field, reason, args...))
}

// ignore sends a request that must change no record, except the cluster's own and those of answers.
func (f fixture) ignore(op proto.Message) *logv1.Response {
	f.t.Helper()
	r := f.request(op)
	for _, c := range f.changes {
		if c.Key != metaKey && !strings.HasPrefix(c.Key, dedupePrefix) && !strings.HasPrefix(c.Key, floorPrefix) {
			f.t.Errorf("%T{%[1]v} changes %q to %v", op, c.Key, c.Record)
		}
	}
	return r
}

// wallTime returns the time of the last entry.
func (f fixture) wallTime() *timestamppb.Timestamp {
	return &timestamppb.Timestamp{Seconds: f.wall / 1e9, Nanos: int32(f.wall % 1e9)}
}

// event is an expected event. The message is a marker of package text.
type event struct{ kind, vm, node, message string }

func (f fixture) lastEvents() (list []event) {
	f.Events(f.index-1, func(e *logv1.Event) bool {
		list = append(list, event{e.Type, e.Vm, e.Node, e.Message})
		return true
	})
	return list
}

// wantEvents checks all events of the last entry, in order.
func (f fixture) wantEvents(want ...event) {
	f.t.Helper()
	if got := f.lastEvents(); !slices.Equal(got, want) {
		f.t.Errorf("events:\n got %q\nwant %q", got, want)
	}
}

// wantEvent checks that the last entry has added an event, possibly among others.
func (f fixture) wantEvent(kind, vm, node, message string) {
	f.t.Helper()
	if got, want := f.lastEvents(), (event{kind, vm, node, message}); !slices.Contains(got, want) {
		f.t.Errorf("events:\n got %q\nwant %q among them", got, want)
	}
}

func wantProto(t testing.TB, got, want proto.Message) {
	t.Helper()
	if !proto.Equal(got, want) {
		t.Errorf("%T:\n got %v\nwant %v", got, got, want)
	}
}

func wantEqual[T comparable](t testing.TB, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("got %#v, want %#v", got, want)
	}
}

// fields maps paths in a message, such as "Disks.0.SizeMib", to expected values. Nil stands for an
// unset message or an empty list. Numbers of different types are equal if they print the same.
type fields map[string]any

func wantFields(t testing.TB, m proto.Message, want fields) {
	t.Helper()
	for path, value := range want {
		got := reflect.ValueOf(m)
		for name := range strings.SplitSeq(path, ".") {
			if i, err := strconv.Atoi(name); err == nil && i < got.Len() {
				got = got.Index(i)
			} else if err != nil && !got.IsNil() {
				got = got.Elem().FieldByName(name)
			} else {
				t.Fatalf("%s is missing in %v", path, m)
			}
		}
		empty := got.IsZero() || got.Kind() == reflect.Slice && got.Len() == 0
		if value == nil && !empty || value != nil && fmt.Sprint(got) != fmt.Sprint(value) {
			t.Errorf("%s is %q, want %q", path, fmt.Sprint(got), fmt.Sprint(value))
		}
	}
}

// txAt returns a tx for an empty command at index, so that a test can call one step of an operation.
func (s *State) txAt(index uint64) *tx { return &tx{State: s, index: index, cmd: &logv1.Command{}} }

// lastTx returns a tx whose writes count as those of the last applied entry.
func (s *State) lastTx() *tx { return s.txAt(s.Revision()) }
