package sim

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Ask is a client operation as a step of a transcript. Ask implements Fault, so that it can be
// printed, parsed and removed by the shrinker. A busy client queues the operation.
type Ask struct {
	Client int
	Verb   Verb
	Name   string
	Spec   *logv1.VMSpec
	// Command is the operation of an explorer; Name is its field.
	Command *logv1.Command
}

// plainVM returns the base spec of transcripts, which list only the differing fields.
func plainVM() *logv1.VMSpec {
	return &logv1.VMSpec{
		Vcpus: 1, MemoryMib: 256, Hypervisor: logv1.Hypervisor_HYPERVISOR_PROCESS,
		Source: &logv1.VMSpec_Process{Process: &logv1.Process{Argv: []string{"/bin/vm"}}},
	}
}

func (a Ask) String() string {
	words := []string{"Ask", fmt.Sprintf("c%d", a.Client), a.Verb.String(), a.Name}
	if a.Spec != nil {
		words = append(words, messageWords(a.Spec, plainVM())...)
	}
	if a.Command != nil {
		words = append(words, messageWords(a.Command, &logv1.Command{})...)
	}
	return "(" + strings.Join(words, " ") + ")"
}

func parseAsk(words []string) (Fault, error) {
	if len(words) < 4 {
		return nil, fmt.Errorf("want (Ask c1 Verb name ...)")
	}
	client, err := strconv.Atoi(strings.TrimPrefix(words[1], "c"))
	if err != nil {
		return nil, err
	}
	verb := slices.Index(verbNames[:], words[2])
	if verb < int(Create) {
		return nil, fmt.Errorf("there is no verb %s", words[2])
	}
	a := Ask{Client: client, Verb: Verb(verb), Name: words[3]}
	if a.Verb == Create || a.Verb == Update {
		a.Spec = plainVM()
		return a, setMessage(a.Spec, words[4:])
	}
	if a.Verb == Explore {
		a.Command = &logv1.Command{}
		return a, setMessage(a.Command, words[4:])
	}
	if len(words) > 4 {
		return nil, fmt.Errorf("%s takes no spec", a.Verb)
	}
	return a, nil
}

func (a Ask) injectInto(w *World) bool {
	if a.Client < 1 || a.Client >= len(w.clients) {
		return false
	}
	c := w.clients[a.Client]
	if c.op != nil {
		c.queued = append(c.queued, a)
		return false
	}
	op := &Operation{Verb: a.Verb, Name: a.Name}
	if a.Spec != nil {
		op.Spec = proto.CloneOf(a.Spec)
	}
	if a.Command != nil {
		op.command = proto.CloneOf(a.Command)
	}
	w.recordDecision(a)
	c.beginOp(op, nil)
	return true
}

// simplerVariants returns copies of a with the plain spec, or with one field less. An Update keeps
// its revision label, possibly shortened, because an update without a change behaves differently.
func (a Ask) simplerVariants() (list []Fault) {
	if a.Spec == nil {
		return nil
	}
	const mark, digits = "labels.revision=", 3
	words, kept := messageWords(a.Spec, plainVM()), []string(nil)
	if i := slices.IndexFunc(words, func(w string) bool { return strings.HasPrefix(w, mark) }); i >= 0 && a.Verb == Update {
		kept = []string{words[i]}
		words = slices.Delete(words, i, i+1)
	}
	with := func(words []string, more ...string) {
		b := a
		b.Spec = plainVM()
		if setMessage(b.Spec, append(words, more...)) == nil {
			list = append(list, b)
		}
	}
	if len(words) > 0 {
		with(nil, kept...)
	}
	if len(kept) > 0 && len(kept[0]) > len(mark)+digits {
		with(slices.Clone(words), mark+kept[0][len(kept[0])-digits:])
	}
	for i := range words {
		if len(words) > 1 {
			with(slices.Delete(slices.Clone(words), i, i+1), kept...)
		}
	}
	return list
}
