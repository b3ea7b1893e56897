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
		{"a push without assignments", core.Receive{Envelope: page}, "push to 5: epoch 1, nonce 0"},
		{"an empty observation", core.Observed{}, "observes nothing new"},
	} {
		if got := Describe(c.item); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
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
