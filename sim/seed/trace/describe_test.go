package trace

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
)

func TestDescribe(t *testing.T) {
	marker := text.HostLost.With("n1")
	sentence := text.Sentence(marker)
	page := &logv1.Envelope{Body: &logv1.Envelope_Grant{Grant: &logv1.Grant{NodeId: 5, Epoch: 1}}}

	for _, c := range []struct {
		name string
		item any
		want string
	}{
		{"a marker", marker, sentence},
		{"a marker in a printed record", fmt.Sprint(&logv1.Event{Message: marker}), `message:"` + sentence + `"`},
		{"bytes that are not a marker", `hash:"\x1e\x02\x1f"`, `hash:"\x1e\x02\x1f"`},
		{"an action for the whole host", vmm.Action{ID: 2, Verb: vmm.KeepSnapshots}, "issues KeepSnapshots (2)"},
		{"a push without assignments", core.Receive{Envelope: page}, "Grant (push) to 5: epoch 1, nonce 0"},
		{"a late message", Delayed{Encoded: logv1.Encode(page), SentAt: 2e9}, "Grant (push) to 5: epoch 1, nonce 0 [late, sent at 2.000000s]"},
		{"an empty observation", core.Observed{}, "observes nothing new"},
	} {
		if got := Describe(c.item); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestNameNodes(t *testing.T) {
	nameOf := func(id uint64) string { return map[uint64]string{6: "n4"}[id] }
	for line, want := range map[string]string{
		"Heartbeat of 6: epoch 6":          "Heartbeat of 6(n4): epoch 6",
		"Grant (push) to 6: epoch 1":       "Grant (push) to 6(n4): epoch 1",
		"{node_id:6 copy_id:6}":            "{node_id:6(n4) copy_id:6}",
		"{node_ids:66 copy_nodes:6}":       "{node_ids:66 copy_nodes:6(n4)}",
		"observes 6 volumes at revision 6": "observes 6 volumes at revision 6",
	} {
		if got := NameNodes(line, nameOf); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestEachFieldOfObservationIsDescribed(t *testing.T) {
	for field := range reflect.TypeFor[core.Observed]().Fields() {
		var observed core.Observed
		value := reflect.ValueOf(&observed).Elem().FieldByIndex(field.Index)
		switch value.Kind() {
		case reflect.Bool:
			value.SetBool(true)
		case reflect.Pointer:
			value.Set(reflect.New(field.Type.Elem()))
		case reflect.Slice:
			value.Set(reflect.MakeSlice(field.Type, 1, 1))
		default:
			value.Set(reflect.ValueOf(1).Convert(field.Type))
		}

		if got := Describe(observed); got == Describe(core.Observed{}) {
			t.Errorf("an observation with only %s is described as %q", field.Name, got)
		}
	}
}
