package docker

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"text/template"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// Template is a value of --format.
type Template struct {
	*template.Template
	isTable bool
}

// ParseTemplate parses a Go template, "table" and a template, or "json".
func ParseTemplate(format string) (*Template, error) {
	text, isTable := strings.CutPrefix(format, "table")
	if isTable {
		text = strings.TrimSpace(text)
	} else if text == "json" {
		text = "{{json .}}"
	}
	t, err := template.New("").Option("missingkey=zero").Funcs(template.FuncMap{
		"json": func(v any) (string, error) { return marshal(v, "") },
		"join": strings.Join, "split": strings.Split, "lower": strings.ToLower, "upper": strings.ToUpper,
		"truncate": func(s string, n int) string { return s[:min(len(s), max(n, 0))] },
	}).Parse(strings.NewReplacer(`\t`, "\t", `\n`, "\n").Replace(text))
	if err != nil {
		return nil, failure.Usagef("--format: %v", err)
	}
	return &Template{t, isTable}, nil
}

func marshal(v any, indent string) (string, error) {
	var b strings.Builder
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	e.SetIndent("", indent)
	err := e.Encode(v)
	return strings.TrimSuffix(b.String(), "\n"), err
}

// Print prints one line for each row. A table begins with the head.
func Print[T any](w io.Writer, t *Template, head T, rows []T) error {
	var b bytes.Buffer
	if t.isTable {
		rows = append([]T{head}, rows...)
	}
	for _, row := range rows {
		if err := t.Execute(&b, row); err != nil {
			return &failure.Failure{Code: failure.ExitUsage, What: "--format: " + err.Error(), Next: "--format json shows all fields"}
		}
		b.WriteByte('\n')
	}
	w = output.FilterEscapes(w, output.ColorEscapes) // images choose some of the values
	if !t.isTable {
		_, err := b.WriteTo(w)
		return err
	}
	table := tabwriter.NewWriter(w, 10, 1, 3, ' ', 0)
	_, err := b.WriteTo(table)
	return cmp.Or(err, table.Flush())
}

// Inspect prints the objects with some names as one JSON list, or each with a template.
func Inspect(s *session.Session, names []string, format string, find func(name string) (any, error)) error {
	t, err := ParseTemplate(format)
	if err != nil {
		return err
	}
	objects := []any{}
	findErr := s.ForEachName(names, func(name string) error {
		object, err := find(name)
		if err == nil {
			objects = append(objects, object)
		}
		return err
	})
	if format != "" && format != "json" {
		t.isTable = false
		return cmp.Or(Print(s.Out, t, nil, objects), findErr)
	}
	text, err := marshal(objects, "    ")
	if err == nil {
		_, err = fmt.Fprintln(output.FilterEscapes(s.Out, output.ColorEscapes), text)
	}
	return cmp.Or(err, findErr)
}
