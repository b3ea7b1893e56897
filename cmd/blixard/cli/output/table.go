package output

import (
	"fmt"
	"io"
	"slices"
	"text/tabwriter"

	"google.golang.org/protobuf/proto"
)

// Result is the output of a command for one name.
type Result struct {
	Message proto.Message
	Table   Table
	Text    string // replaces the table, if set
}

// Table is the human-readable output of a command. The wide columns appear only with -o wide.
type Table struct {
	Head, Wide []string
	Rows       [][]string // head's cells, then wide's
	Notes      []string   // lines below
	Names      []string   // for -o name
}

func (t Table) Print(w io.Writer, wide bool) error {
	tw := tabwriter.NewWriter(w, 2, 8, 3, ' ', 0)
	line := func(cells []string) {
		for i, c := range cells {
			if c = OneLine(c); c == "" {
				c = "-"
			}
			if i > 0 {
				fmt.Fprint(tw, "\t")
			}
			fmt.Fprint(tw, c)
		}
		fmt.Fprintln(tw)
	}
	if wide {
		line(slices.Concat(t.Head, t.Wide))
	} else {
		line(t.Head)
	}
	for _, r := range t.Rows {
		if !wide {
			r = r[:len(t.Head)]
		}
		line(r)
	}
	if err := tw.Flush(); err != nil {
		return err
	}
	for _, n := range t.Notes {
		if _, err := fmt.Fprintln(w, OneLine(n)); err != nil {
			return err
		}
	}
	return nil
}

// PrintAll prints the results for several names as one table.
func (t *Terminal) PrintAll(results []Result) error {
	if !t.Format.IsTable() {
		for i, r := range results {
			if t.Format == FormatYAML && i > 0 {
				fmt.Fprintln(t.Out, "---")
			}
			if err := t.Print(r.Message, func() Table { return r.Table }); err != nil {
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
		all.Head, all.Wide = r.Table.Head, r.Table.Wide
		all.Rows = append(all.Rows, r.Table.Rows...)
		all.Notes = append(all.Notes, r.Table.Notes...)
	}
	if len(all.Rows) == 0 {
		return nil
	}
	return all.Print(t.Out, t.Format == FormatWide)
}
