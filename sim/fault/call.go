package fault

import (
	"fmt"
	"strconv"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/fieldtext"
)

// Call is a client operation as a step of a transcript. Ask implements Fault, so that it can be
// printed, parsed and removed by the shrinker.
type Call client.Call

func (a Call) inject(w *target) bool { return w.clients.Submit(client.Call(a)) }

func (a Call) String() string {
	fields := []string{"Call", fmt.Sprintf("c%d", a.Client), a.Verb.String(), a.Name}
	if a.Spec != nil {
		fields = append(fields, fieldtext.FromMessage(a.Spec, client.PlainVM())...)
	}
	if a.Command != nil {
		fields = append(fields, fieldtext.FromMessage(a.Command, &logv1.Command{})...)
	}
	return "(" + strings.Join(fields, " ") + ")"
}

func parseCall(fields []string) (Fault, error) {
	if len(fields) < 4 {
		return nil, fmt.Errorf("want (Call c1 Verb name ...)")
	}
	number, err := strconv.Atoi(strings.TrimPrefix(fields[1], "c"))
	if err != nil {
		return nil, err
	}
	verb, ok := client.ParseVerb(fields[2])
	if !ok {
		return nil, fmt.Errorf("there is no verb %s", fields[2])
	}
	a := Call{Client: number, Verb: verb, Name: fields[3]}
	if a.Verb == client.Create || a.Verb == client.Update {
		a.Spec = client.PlainVM()
		return a, fieldtext.SetMessage(a.Spec, fields[4:])
	}
	if a.Verb == client.Explore {
		a.Command = &logv1.Command{}
		return a, fieldtext.SetMessage(a.Command, fields[4:])
	}
	if len(fields) > 4 {
		return nil, fmt.Errorf("%s takes no spec", a.Verb)
	}
	return a, nil
}
