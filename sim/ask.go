package sim

import (
	"fmt"
	"strconv"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Ask is a client operation as a step of a transcript. Ask implements Fault, so that it can be
// printed, parsed and removed by the shrinker.
type Ask call

func (a Ask) injectInto(w *target) bool { return w.clients.Submit(call(a)) }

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
	verb, ok := ParseVerb(words[2])
	if !ok {
		return nil, fmt.Errorf("there is no verb %s", words[2])
	}
	a := Ask{Client: client, Verb: verb, Name: words[3]}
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
