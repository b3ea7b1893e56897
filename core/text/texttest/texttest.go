// Package texttest finds wrong words in the texts of a cluster: events, statuses and errors.
//
// # The model
//
//	records ──► Names ◄── the sentence of a Template: "the VM %[1]s has left %[2]s"
//	              │
//	              └──► an argument after "VM" that is the name of a volume is wrong
//
// The nouns in the sentences say what their arguments are, so there is no list to maintain.
package texttest

import (
	"cmp"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Names records which kinds of resource have each name. The zero value is ready to use.
type Names struct{ nouns map[string]map[string]bool }

// Add registers the name of a record.
func (n *Names) Add(record proto.Message) {
	switch r := record.(type) {
	case *logv1.VM:
		n.addName("vm", r.GetName())
	case *logv1.Node:
		n.addName("node", r.GetName())
	case *logv1.ClusterVolume:
		n.addName("volume", r.GetName())
	case *logv1.ClusterNetwork:
		n.addName("network", r.GetName())
	case *logv1.VMSnapshot:
		n.addName("snapshot", r.GetName())
		n.addName("vm", r.GetVm())
	}
}

func (n *Names) addName(noun, name string) {
	if name == "" {
		return
	}
	if n.nouns == nil {
		n.nouns = map[string]map[string]bool{}
	}
	if n.nouns[name] == nil {
		n.nouns[name] = map[string]bool{}
	}
	n.nouns[name][noun] = true
}

// canName reports whether name can refer to a resource of the kind noun. Unknown names pass, because
// users ask for names that don't exist.
func (n *Names) canName(noun, name string) bool { return n.nouns[name] == nil || n.nouns[name][noun] }

var (
	word = regexp.MustCompile(`^[A-Z][A-Za-z]*$`)
	// places matches the place of an argument. Its groups are the noun before it, the noun of a command
	// before it, its number, and the unit after it.
	places = regexp.MustCompile(`(?:(VM|VMs such as|volume|network|snapshot|host|node)(?: named)? |'blixard (vm|volume|network|snapshot|node) ` +
		`(?:get|explain|start|stop|restart|resume|history|build|migrate|migrate --offline|migrate --cancel|restore|uncordon|confirm-off) )?` +
		`%\[(\d)\][sq]( MiB| ms| vCPUs| bytes| seconds| times)?`)
)

// Event returns what is wrong with an event; "" if nothing is.
func (n *Names) Event(e *logv1.Event) string {
	switch {
	case !word.MatchString(e.Type):
		return fmt.Sprintf("an event has the type %q", e.Type)
	case e.Vm != "" && !n.nouns[e.Vm]["vm"]:
		return fmt.Sprintf("the event %s is about the VM %q, which is unknown", e.Type, e.Vm)
	case e.Node != "" && !n.nouns[e.Node]["node"]:
		return fmt.Sprintf("the event %s is about the node %q, which is unknown", e.Type, e.Node)
	}
	return n.Text(e.Message)
}

// Status returns what is wrong with the status of a VM; "" if nothing is.
func (n *Names) Status(s *logv1.VMStatus) string {
	if s.GetReason() != "" && !word.MatchString(s.Reason) {
		return fmt.Sprintf("a status has the reason %q", s.Reason)
	}
	return n.Text(s.GetMessage())
}

// Error returns what is wrong with an error; "" if nothing is.
func (n *Names) Error(err *logv1.Error) string {
	if err == nil {
		return ""
	}
	if strings.Contains(err.Message+err.Advice, "%!") {
		return err.Reason + " has too many or too few arguments: " + err.Message
	}
	for _, a := range err.Args {
		if why := n.Text(a); why != "" {
			return why
		}
	}
	return n.checkArguments(err.Reason, err.Args)
}

// Text returns what is wrong with a string of the state; "" if nothing is.
func (n *Names) Text(s string) string {
	if strings.Contains(text.Sentence(s), "%!") {
		return fmt.Sprintf("%q has too many or too few arguments", s)
	}

	why := ""
	text.Markers(s, func(name string, args []string) {
		if why == "" {
			why = n.checkArguments(name, args)
		}
	})
	return why
}

// knownPlaces has the matches of places, by format.
var knownPlaces sync.Map

func placesIn(format string) [][]string {
	found, ok := knownPlaces.Load(format)
	if !ok {
		found = places.FindAllStringSubmatch(format, -1)
		knownPlaces.Store(format, found)
	}
	return found.([][]string)
}

// checkArguments compares the arguments of a template with the words next to their places.
func (n *Names) checkArguments(name string, args []string) string {
	for _, format := range text.Formats(name) {
		for _, m := range placesIn(format) {
			i, _ := strconv.Atoi(m[3])
			if i < 1 || i > len(args) {
				continue
			}
			arg := args[i-1]

			unit := m[4]
			if _, err := strconv.ParseFloat(arg, 64); unit != "" && err != nil {
				return fmt.Sprintf("%s: %q is not a number of%s", name, arg, unit)
			}

			noun := strings.ToLower(cmp.Or(m[1], m[2]))
			switch noun {
			case "vms such as":
				noun = "vm"
			case "host":
				noun = "node"
			}
			isPhrase := strings.ContainsAny(arg, " \x1e") // several words, or a marker
			if noun != "" && !isPhrase && !n.canName(noun, arg) {
				return fmt.Sprintf("%s: %q is not the name of a %s", name, arg, noun)
			}
		}
	}
	return ""
}
