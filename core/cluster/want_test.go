package cluster

import (
	"fmt"
	"iter"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Short names for the values that tests compare most.
const (
	codeInvalid      = logv1.ErrorCode_ERROR_CODE_INVALID
	codeNotFound     = logv1.ErrorCode_ERROR_CODE_NOT_FOUND
	codeExists       = logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS
	codePrecondition = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	codeConflict     = logv1.ErrorCode_ERROR_CODE_CONFLICT
	codeExhausted    = logv1.ErrorCode_ERROR_CODE_EXHAUSTED

	vmPending     = logv1.Phase_PHASE_PENDING
	vmStarting    = logv1.Phase_PHASE_STARTING
	vmRunning     = logv1.Phase_PHASE_RUNNING
	vmPaused      = logv1.Phase_PHASE_PAUSED
	vmStopping    = logv1.Phase_PHASE_STOPPING
	vmStopped     = logv1.Phase_PHASE_STOPPED
	vmFailed      = logv1.Phase_PHASE_FAILED
	vmUnreachable = logv1.Phase_PHASE_UNREACHABLE
	vmDeleting    = logv1.Phase_PHASE_DELETING

	leaseNone  = logv1.LeaseClass_LEASE_CLASS_NONE
	leaseLong  = logv1.LeaseClass_LEASE_CLASS_LONG
	leaseShort = logv1.LeaseClass_LEASE_CLASS_SHORT

	epochActive     = logv1.EpochState_EPOCH_STATE_ACTIVE
	epochFenced     = logv1.EpochState_EPOCH_STATE_FENCED
	epochFencedLong = logv1.EpochState_EPOCH_STATE_FENCED_LONG
	epochOff        = logv1.EpochState_EPOCH_STATE_OFF

	kindQEMU        = blixardv1.Hypervisor_HYPERVISOR_QEMU
	kindFirecracker = blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER
)

// testingT is what tests, benchmarks and the properties of package rapid have in common.
type testingT interface {
	Helper()
	Error(args ...any)
	Errorf(format string, args ...any)
	Fatal(args ...any)
	Fatalf(format string, args ...any)
}

// fields maps paths in a message, such as "Disks.0.SizeMib", to expected values. Nil stands for an
// unset message or an empty list. Numbers of different types are equal if they print the same.
type fields map[string]any

// edited returns a copy of m with other values in some fields.
func edited[M proto.Message](m M, changes ...fields) M {
	m = proto.CloneOf(m)
	for _, change := range changes {
		for _, path := range slices.Sorted(maps.Keys(change)) {
			field := reflect.ValueOf(m)
			for name := range strings.SplitSeq(path, ".") {
				if i, err := strconv.Atoi(name); err == nil {
					field = field.Index(i)
					continue
				}
				if field.IsNil() {
					field.Set(reflect.New(field.Type().Elem()))
				}
				field = field.Elem().FieldByName(name)
			}
			field.SetZero()
			if change[path] != nil {
				field.Set(reflect.ValueOf(change[path]).Convert(field.Type()))
			}
		}
	}
	return m
}

func wantFields(t testingT, m proto.Message, want fields) {
	t.Helper()
	for path, value := range want {
		got := reflect.ValueOf(m)
		for name := range strings.SplitSeq(path, ".") {
			if i, err := strconv.Atoi(name); err == nil && i < got.Len() {
				got = got.Index(i)
			} else if err != nil && !got.IsNil() {
				got = fieldOrMethod(got, name)
			} else {
				t.Fatalf("%s is missing in %v", path, m)
			}
		}
		empty := got.IsZero() || (got.Kind() == reflect.Slice && got.Len() == 0)
		if (value == nil && !empty) || (value != nil && fmt.Sprint(got) != fmt.Sprint(value)) {
			t.Errorf("%s is %q, want %q", path, fmt.Sprint(got), fmt.Sprint(value))
		}
	}
}

// fieldOrMethod returns a field of a message, or the result of a method such as IsDeleting.
func fieldOrMethod(message reflect.Value, name string) reflect.Value {
	if method := message.MethodByName(name); method.IsValid() {
		return method.Call(nil)[0]
	}
	return message.Elem().FieldByName(name)
}

func wantProto(t testingT, got, want proto.Message) {
	t.Helper()
	if !proto.Equal(got, want) {
		t.Errorf("%T:\n got %v\nwant %v", got, got, want)
	}
}

func wantEqual[T comparable](t testingT, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("got %#v, want %#v", got, want)
	}
}

func wantList[M proto.Message](t testingT, got []M, want ...M) {
	t.Helper()
	if !slices.EqualFunc(got, want, equalMessages) {
		t.Errorf("%T:\n got %v\nwant %v", got, got, want)
	}
}

func wantValues[V comparable](t testingT, got []V, want ...V) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// wantRule checks whether a statement is true or false, as wanted. A failure prints the statement.
func wantRule(t testingT, statement string, got, want bool) {
	t.Helper()
	if got != want {
		t.Errorf("%q is %t, want %t", statement, got, want)
	}
}

func wantAccepted(t testingT, r *logv1.Response) {
	t.Helper()
	if r.GetError() != nil {
		t.Fatal(r.GetError())
	}
}

func wantRefused(t testingT, r *logv1.Response, words string) {
	t.Helper()
	if !strings.Contains(r.GetError().GetMessage(), words) {
		t.Fatalf("refused with %q, want %q", r.GetError().GetMessage(), words)
	}
}

// listOf returns the values of an iterator, and panics if the iterator ignores a request to stop.
func listOf[V any](seq iter.Seq[V]) []V {
	for range seq {
		break
	}
	return slices.Collect(seq)
}

// wantThat compares a value that has a description, such as "the number of events". A failure prints it.
func wantThat[T comparable](t testingT, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s is %v, want %v", what, got, want)
	}
}

// wantWords checks that a message contains some words, after its markers are expanded.
func wantWords(t testingT, message, words string) {
	t.Helper()
	got := text.Sentence(message)
	if !strings.Contains(got, words) {
		t.Errorf("got %q, want it to contain %q", got, words)
	}
}

// wantErrorReason checks the reason of an error. An empty reason stands for no error.
func wantErrorReason(t testingT, err *logv1.Error, reason string) {
	t.Helper()
	if reason == "" && err != nil {
		t.Errorf("got the error %v, want none", err)
	}
	if reason != "" && err.GetReason() != reason {
		t.Errorf("got the error %v, want one with the reason %s", err, reason)
	}
}

// wantErrorField checks which field an error is about. An empty field stands for no error.
func wantErrorField(t testingT, err *logv1.Error, field string) {
	t.Helper()
	if field == "" && err != nil {
		t.Errorf("got the error %v, want none", err)
	}
	if field != "" && err.GetField() != field {
		t.Errorf("got the error %v, want one about %s", err, field)
	}
}
