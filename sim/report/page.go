package report

import (
	"embed"
	"encoding/json"
	"fmt"
	"html"
	"io"
	"strings"
)

//go:embed page
var pageFiles embed.FS

// WritePage writes a timeline as a self-contained HTML page. The page has a timeline, the trace, and
// porcupine's view of the client histories.
func (f *Timeline) WritePage(out io.Writer) error {
	timeline, err := json.Marshal(f)
	if err != nil {
		return fmt.Errorf("write the timeline as JSON: %w", err)
	}
	histories, err := json.Marshal(f.Histories) // JSON escapes <, so the text can't close the script element
	if err != nil {
		return fmt.Errorf("write the histories as JSON: %w", err)
	}

	title := fmt.Sprintf("seed %d", f.Result.Seed)
	if f.Result.Failure != nil {
		title += ": " + f.Result.Failure.Promise
	}

	placeholders := strings.NewReplacer(
		"TITLE", html.EscapeString(title),
		"STYLE\n", pageFile("page.css"),
		"SCRIPT\n", pageFile("page.js"),
		"TIMELINE", string(timeline),
		"HISTORIES", string(histories),
	)
	_, err = placeholders.WriteString(out, pageFile("page.html"))
	return err
}

func pageFile(name string) string {
	b, err := pageFiles.ReadFile("page/" + name)
	if err != nil {
		panic("sim: " + err.Error())
	}
	return string(b)
}
