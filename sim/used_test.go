package sim

import (
	"math/rand/v2"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Explorers use each operation that clients have, and set each of its fields. The soak
// checks the fields of all other operations.
func TestExplorersSetEveryField(t *testing.T) {
	w := New(Explored(1))
	defer w.Close()
	w.mix.Shares = 0.5
	for _, m := range w.machines {
		m.nodeName = m.Name
	}
	r := rand.New(rand.NewPCG(1, 1))
	c, used := w.newClient(true), UsedFields{}
	for _, f := range clientOps {
		for i := range 16000 {
			w.mix.Warm = float64(i % 2) // with Warm, explorers have no process VM
			cmd := &logv1.Command{}
			drawer{r, w, c, f.Name()}.fillMessage(cmd.ProtoReflect().Mutable(f).Message())
			used.addMessage(cmd.ProtoReflect())
		}
	}
	seen := map[protoreflect.FullName]bool{}
	for _, f := range clientOps {
		for _, name := range unusedIn(f.Message(), used, seen) {
			t.Errorf("explorers never set %s: add words for it to vocabulary, or a reason to unusedReasons", name)
		}
	}
}

func TestUsedFields(t *testing.T) {
	used := UsedFields{}
	used.addMessage((&logv1.Command{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "a", Restart: true}}}).ProtoReflect())
	for name, want := range map[protoreflect.FullName]bool{
		"blixard.log.v1.Command.power": true, "blixard.log.v1.PowerOp.restart": true, "blixard.log.v1.PowerOp.run": false, "blixard.log.v1.Command.pause": false,
	} {
		if used[name] != want {
			t.Errorf("%s is used: %t", name, used[name])
		}
	}
}
