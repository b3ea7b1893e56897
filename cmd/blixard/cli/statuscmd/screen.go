package statuscmd

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
)

// These limits keep the output on one screen in a cluster of any size.
const (
	maxProblems      = 4
	maxNames         = 3
	maxNameLength    = 30
	maxMessageLength = 150
)

func (r *Report) print(t *output.Terminal) error {
	switch {
	case t.Format.IsData():
		return t.PrintValue(r)
	case t.Format == output.FormatName:
		for _, problem := range r.Problems {
			fmt.Fprintln(t.Out, output.OneLine(problem.Subject))
		}
	case !r.Quorum:
		r.printOutage(t.Out)
	case t.Format == output.FormatWide:
		r.printScreen(t.Out, len(r.Problems))
	default:
		r.printScreen(t.Out, maxProblems)
	}
	return nil
}

func printLine(w io.Writer, label, text string) {
	fmt.Fprintf(w, "%-10s %s\n", label, output.OneLine(text))
}

func (r *Report) printOutage(w io.Writer) {
	if len(r.Nodes) > 0 {
		printLine(w, "Nodes:", countStates(r.Nodes, ready))
	}
	fmt.Fprint(w, "The state of projects, alerts and backups is unknown.\n\n")
	fmt.Fprintln(w, strings.ReplaceAll(output.OneLine(r.Message), ". ", ".\n"))
}

func (r *Report) printScreen(w io.Writer, problemLimit int) {
	backups := strings.TrimPrefix(r.Backups, "Backups are ")
	survival := cmp.Or(strings.TrimPrefix(r.Survival, "Rehearsal: "), "unknown until the restore is complete")
	if !r.isFromServer {
		backups = "see 'blixard backup status', because this node is not a server"
		survival = "see 'blixard cluster rehearse --lose any'"
	}

	printLine(w, "Cluster:", r.Message)
	printLine(w, "Nodes:", countStates(r.Nodes, ready))
	printLine(w, "Projects:", countStates(r.Projects, running))
	if len(r.OtherVMs) > 0 {
		printLine(w, "Other VMs:", countStates(r.OtherVMs, running))
	}
	printLine(w, "Backups:", backups)
	printLine(w, "Survival:", survival)
	printLine(w, "Alerts:", r.describeAlerts())

	shown := oneOfEachTypeFirst(r.Problems)
	shown = shown[:min(len(shown), problemLimit)]
	for _, problem := range shown {
		fmt.Fprintf(w, "  %s: %s\n", problem.Type, output.Shorten(output.OneLine(problem.Message), maxMessageLength))
		fmt.Fprintf(w, "    next: %s\n", output.OneLine(problem.Advice))
	}
	if hidden := len(r.Problems) - len(shown); hidden > 0 {
		fmt.Fprintf(w, "  and %d more, which 'blixard status -o wide' shows\n", hidden)
	}
}

func (r *Report) describeAlerts() string {
	text := "none"
	if len(r.Problems) > 0 {
		text = fmt.Sprint(len(r.Problems))
	}
	if !r.HasWebhook {
		text += "; 'blixard alert webhook URL' sends them to you"
	}
	return text
}

// oneOfEachTypeFirst orders the problems so that the hundred VMs of a lost host don't hide a failed backup.
func oneOfEachTypeFirst(problems []Problem) []Problem {
	var first, rest []Problem
	seen := map[string]bool{}
	for _, problem := range problems {
		if seen[problem.Type] {
			rest = append(rest, problem)
		} else {
			first = append(first, problem)
		}
		seen[problem.Type] = true
	}
	return append(first, rest...)
}

// countStates returns a text such as "2 ready, 1 unreachable (n3)". Only the items without the usual state are named.
func countStates(items []Item, usual string) string {
	names := map[string][]string{}
	for _, item := range items {
		names[item.State] = append(names[item.State], item.Name)
	}

	var parts []string
	if count := len(names[usual]); count > 0 {
		parts = append(parts, fmt.Sprint(count, " ", usual))
	}
	delete(names, usual)
	for _, state := range slices.Sorted(maps.Keys(names)) {
		parts = append(parts, fmt.Sprintf("%d %s (%s)", len(names[state]), state, abbreviate(names[state])))
	}
	return cmp.Or(strings.Join(parts, ", "), "none")
}

func abbreviate(names []string) string {
	var shown []string
	for _, name := range names[:min(len(names), maxNames)] {
		shown = append(shown, output.Shorten(name, maxNameLength))
	}
	if len(names) > maxNames {
		shown = append(shown, "…")
	}
	return strings.Join(shown, ", ")
}
