package output

import (
	"fmt"
	"io"

	"google.golang.org/protobuf/proto"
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
	data, err := Marshal(t.Format, m)
	if err != nil {
		return err
	}
	_, err = t.Out.Write(data)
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

// PrintAll prints the results for several names as one table, or else one after the other.
func (t *Terminal) PrintAll(results []Result) error {
	if t.Format.IsTable() {
		return t.printAsOneTable(results)
	}

	for i, result := range results {
		if t.Format == FormatYAML && i > 0 {
			fmt.Fprintln(t.Out, "---")
		}
		if err := t.Print(result.Message, result.Table); err != nil {
			return err
		}
	}
	return nil
}

func (t *Terminal) printAsOneTable(results []Result) error {
	var all Table
	for _, result := range results {
		if result.Text != "" {
			fmt.Fprint(t.Out, result.Text)
			continue
		}
		all.Head = result.Table.Head
		all.Wide = result.Table.Wide
		all.Rows = append(all.Rows, result.Table.Rows...)
		all.Notes = append(all.Notes, result.Table.Notes...)
	}

	if len(all.Rows) == 0 {
		return nil
	}
	return all.Print(t.Out, t.Format == FormatWide)
}
