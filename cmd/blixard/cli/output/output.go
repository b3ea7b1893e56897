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

// Print prints a message in the format of -o.
func (t *Terminal) Print(m proto.Message, tab func() Table) error {
	switch t.Format {
	case FormatJSON, FormatYAML:
		b, err := Marshal(t.Format, m)
		if err != nil {
			return err
		}
		_, err = t.Out.Write(b)
		return err
	case FormatName:
		for _, n := range tab().Names {
			fmt.Fprintln(t.Out, n)
		}
		return nil
	}
	return tab().Print(t.Out, t.Format == FormatWide)
}

// PrintText prints a message as JSON or YAML, its name, or else a text.
func (t *Terminal) PrintText(m proto.Message, name, text string) error {
	if t.Format.IsTable() {
		_, err := io.WriteString(t.Out, text)
		return err
	}
	return t.Print(m, func() Table { return Table{Names: []string{name}} })
}
