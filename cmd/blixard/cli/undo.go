package cli

import (
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
)

// An Undo is a command that goes back in time.
type Undo struct{ Goal, Command, Result string }

// Undos is the table of 'blixard help undo' and of docs/reference/undo.md.
var Undos = []Undo{
	{"undo a deploy", "project rollback", "the earlier specs, with today's data"},
	{"undo a 'vm update'", "vm rollback", "an earlier spec, with today's data"},
	{"revert one VM", "snapshot restore", "the memory and disks of a snapshot"},
	{"undelete a volume", "disk restore", "a deleted or replaced disk"},
	{"get older data", "backup restore", "a project, VM or volume of a backup"},
	{"replace a cluster", "cluster restore", "all specs and users, and their backups"},
}

// UndoNotes follow the table.
var UndoNotes = []string{
	"A rollback changes what runs, and a restore brings back data.",
	"'backup restore --name' restores beside the original, which keeps running.",
	"'volume recover' continues with an outdated copy, after the loss of a host.",
}

func undoHelp() string {
	const padding = 3

	var text strings.Builder
	table := tabwriter.NewWriter(&text, 0, 0, padding, ' ', 0)
	fmt.Fprintln(table, "TO\tUSE\tYOU GET")
	for _, undo := range Undos {
		fmt.Fprintf(table, "%s\t%s\t%s\n", undo.Goal, undo.Command, undo.Result)
	}
	_ = table.Flush() // a Builder can't fail

	return text.String() + "\n" + strings.Join(UndoNotes, "\n") + "\n"
}

// isUndoCommand reports whether the table has a command, such as "vm rollback".
func isUndoCommand(path string) bool {
	return slices.ContainsFunc(Undos, func(undo Undo) bool { return undo.Command == path })
}
