package client

import (
	"math/rand/v2"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Explorers use each operation that clients have, and set each of its fields. The soak
// checks the fields of all other operations.
func TestExplorersSetEveryField(t *testing.T) {
	p := newTestPool(t, &Workload{Files: 1, Shares: 0.5})
	w := p.w
	for _, m := range w.Machines {
		m.NodeName = m.Name
	}
	r := rand.New(rand.NewPCG(1, 1))
	c := p.newClient()
	used := UsedFields{}
	for _, f := range clientOps {
		for i := range 64000 { // a field of a probe in a pod is that rare
			if i%100 == 0 && len(used.Missing(f.Message())) == 0 {
				break
			}

			p.Workload.Templates = float64(i % 2) // with templates, explorers have no process VM
			cmd := &logv1.Command{}
			fieldDrawer{r, w, c, f.Name()}.fillMessage(cmd.ProtoReflect().Mutable(f).Message())
			used.AddMessage(cmd.ProtoReflect())
		}
	}
	var messages []protoreflect.MessageDescriptor
	for _, f := range clientOps {
		messages = append(messages, f.Message())
	}
	for _, name := range used.Missing(messages...) {
		t.Errorf("explorers never set %s: add values for it to vocabulary, or a reason to unusedReasons", name)
	}
}
