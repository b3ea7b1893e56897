package fault

import (
	"fmt"
	"strconv"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/fieldtext"
)

// Call is a client operation as a step of a transcript. Call implements Fault, so that it can be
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

// parseCall reads the words of what String prints.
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

	call := Call{Client: number, Verb: verb, Name: fields[3]}
	pairs := fields[4:]
	switch verb {
	case client.Create, client.Update:
		call.Spec = client.PlainVM()
		return call, fieldtext.SetMessage(call.Spec, pairs)
	case client.Explore:
		call.Command = &logv1.Command{}
		return call, fieldtext.SetMessage(call.Command, pairs)
	}

	if len(pairs) > 0 {
		return nil, fmt.Errorf("%s takes no spec", verb)
	}
	return call, nil
}
