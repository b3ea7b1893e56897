package docker

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"text/template"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// Template is a value of --format.
type Template struct {
	*template.Template
	isTable bool
}

// templateFuncs are the functions that a template may call.
var templateFuncs = template.FuncMap{
	"json":     func(v any) (string, error) { return marshal(v, "") },
	"join":     strings.Join,
	"split":    strings.Split,
	"lower":    strings.ToLower,
	"upper":    strings.ToUpper,
	"truncate": func(s string, n int) string { return s[:min(len(s), max(n, 0))] },
}

// ParseTemplate parses a Go template, "table" and a template, or "json".
func ParseTemplate(format string) (*Template, error) {
	text, isTable := strings.CutPrefix(format, "table")
	if isTable {
		text = strings.TrimSpace(text)
	} else if text == "json" {
		text = "{{json .}}"
	}
	text = strings.NewReplacer(`\t`, "\t", `\n`, "\n").Replace(text)

	parsed, err := template.New("").Option("missingkey=zero").Funcs(templateFuncs).Parse(text)
	if err != nil {
		return nil, failure.Usagef("--format: %v", err)
	}
	return &Template{Template: parsed, isTable: isTable}, nil
}

func marshal(v any, indent string) (string, error) {
	var b strings.Builder
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", indent)
	err := encoder.Encode(v)
	return strings.TrimSuffix(b.String(), "\n"), err
}

// Print prints one line for each row. A table begins with the head.
func Print[T any](w io.Writer, t *Template, head T, rows []T) error {
	if t.isTable {
		rows = append([]T{head}, rows...)
	}

	var text bytes.Buffer
	for _, row := range rows {
		if err := t.Execute(&text, row); err != nil {
			return &failure.Failure{
				Code: failure.ExitUsage,
				What: "--format: " + err.Error(),
				Next: "--format json shows all fields",
			}
		}
		text.WriteByte('\n')
	}

	w = output.FilterEscapes(w, output.ColorEscapes) // images choose some of the values
	if !t.isTable {
		_, err := text.WriteTo(w)
		return err
	}

	const (
		minWidth = 10
		tabWidth = 1
		padding  = 3
	)
	table := tabwriter.NewWriter(w, minWidth, tabWidth, padding, ' ', 0)
	if _, err := text.WriteTo(table); err != nil {
		return err
	}
	return table.Flush()
}

// Inspect prints the objects with some names as one JSON list, or each with a template.
func Inspect(cli *cmdclient.Client, names []string, format string, find func(name string) (any, error)) error {
	t, err := ParseTemplate(format)
	if err != nil {
		return err
	}

	objects := []any{}
	findErr := cli.ForEachName(names, func(name string) error {
		object, err := find(name)
		if err != nil {
			return err
		}
		objects = append(objects, object)
		return nil
	})

	// The objects that were found are printed even if others are missing.
	if format == "" || format == "json" {
		err = printJSON(cli.Out, objects)
	} else {
		t.isTable = false
		err = Print(cli.Out, t, nil, objects)
	}
	if err != nil {
		return err
	}
	return findErr
}

func printJSON(w io.Writer, objects []any) error {
	text, err := marshal(objects, "    ")
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(output.FilterEscapes(w, output.ColorEscapes), text)
	return err
}
