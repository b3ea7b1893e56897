package output

import (
	"cmp"
	"errors"
	"fmt"
	"io"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// Format is a value of -o.
type Format string

// The formats. Tables are for people, and the others for scripts.
const (
	FormatTable Format = "table"
	FormatWide  Format = "wide"
	FormatJSON  Format = "json"
	FormatYAML  Format = "yaml"
	FormatName  Format = "name"
)

// IsValid reports whether f is one of the formats.
func (f Format) IsValid() bool { return f.IsTable() || f.IsData() || f == FormatName }

// IsTable reports whether f is table or wide.
func (f Format) IsTable() bool { return f == FormatTable || f == FormatWide }

// IsData reports whether f is json or yaml.
func (f Format) IsData() bool { return f == FormatJSON || f == FormatYAML }

// Print prints a result in the format of -o: the message as JSON or YAML, or else the table.
func (t *Terminal) Print(m proto.Message, table Table) error {
	switch {
	case t.Format.IsData():
		return t.PrintData(m)
	case t.Format == FormatName:
		for _, name := range table.Names {
			fmt.Fprintln(t.Out, name)
		}
		return nil
	}
	return table.Print(t.Out, t.Format == FormatWide)
}

// PrintData prints a message as JSON or YAML. The format of t must be one of the two.
func (t *Terminal) PrintData(m proto.Message) error {
	b, err := Marshal(t.Format, m)
	if err == nil {
		_, err = t.Out.Write(b)
	}
	return err
}

// PrintText prints a message as JSON or YAML, its name, or else a text.
func (t *Terminal) PrintText(m proto.Message, name, text string) error {
	if t.Format.IsTable() {
		_, err := io.WriteString(t.Out, text)
		return err
	}
	return t.Print(m, Table{Names: []string{name}})
}

// Result is the output of a command for one name.
type Result struct {
	Message proto.Message
	Table   Table
	Text    string // replaces the table, if set
}

// PrintAll prints the results for several names as one table.
func (t *Terminal) PrintAll(results []Result) error {
	if !t.Format.IsTable() {
		for i, r := range results {
			if t.Format == FormatYAML && i > 0 {
				fmt.Fprintln(t.Out, "---")
			}
			if err := t.Print(r.Message, r.Table); err != nil {
				return err
			}
		}
		return nil
	}
	var all Table
	for _, r := range results {
		if r.Text != "" {
			fmt.Fprint(t.Out, r.Text)
			continue
		}
		all.Head = r.Table.Head
		all.Wide = r.Table.Wide
		all.Rows = append(all.Rows, r.Table.Rows...)
		all.Notes = append(all.Notes, r.Table.Notes...)
	}
	if len(all.Rows) == 0 {
		return nil
	}
	return all.Print(t.Out, t.Format == FormatWide)
}

// PrintError prints an error, which may be nil, and returns its exit code. requestID is printed if the
// error has no id of its own.
func (t *Terminal) PrintError(err error, requestID string) int {
	if err == nil {
		return 0
	}
	var exit failure.ProgramExit
	if errors.As(err, &exit) {
		return int(exit)
	}
	f := failure.AsFailure(err)
	fmt.Fprintf(t.Err, "blixard: %s\n", f.What)
	for _, line := range [][2]string{{"why:", f.Why}, {"next:", f.Next}, {"request:", cmp.Or(failure.RequestID(err), requestID)}} {
		if line[1] != "" {
			fmt.Fprintf(t.Err, "  %-8s %s\n", line[0], line[1])
		}
	}
	return f.Code
}
