package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
)

// record is an entry in a file of changes, such as equivalent.txt with those that have no observable
// effect. A record has a line with package and function, the diff, and a line "= REASON". Empty
// lines separate records.
type record struct{ key, reason string }

func parseRecords(text string) (list []record, err error) {
	for paragraph := range strings.SplitSeq(text, "\n\n") {
		parsed, err := parseRecord(paragraph)
		if err != nil {
			return nil, err
		}
		if parsed.key != "" {
			list = append(list, parsed)
		}
	}
	return list, nil
}

// parseRecord parses one paragraph. The key is empty if the paragraph has only comments.
func parseRecord(paragraph string) (record, error) {
	var parsed record
	for line := range strings.Lines(paragraph) {
		line = strings.TrimSpace(line)
		switch {
		case line == "" || strings.HasPrefix(line, "#"):
			continue
		case strings.HasPrefix(line, "- ") || strings.HasPrefix(line, "+ "):
			parsed.key += line + "\n"
		case strings.HasPrefix(line, "= "):
			parsed.reason = strings.TrimSpace(parsed.reason + " " + line[len("= "):])
		case parsed.key != "":
			return record{}, fmt.Errorf("two changes without an empty line between them: %s", line)
		default: // text after the function is ignored
			words := strings.Fields(line)
			if len(words) < 2 {
				return record{}, fmt.Errorf("want a package and a function: %s", line)
			}
			parsed.key = words[0] + " " + words[1] + "\n"
		}
	}
	return parsed, nil
}

func readRecords(path string) ([]record, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	list, err := parseRecords(string(b))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return list, nil
}

// lookupChanges returns the changes that the records name.
func (t *tree) lookupChanges(records []record) (list []*change, err error) {
	byKey := map[string]*change{}
	for _, c := range t.changes {
		byKey[c.stableKey()] = c
	}

	var missing []error
	for _, r := range records {
		c := byKey[r.key]
		if c == nil {
			missing = append(missing, fmt.Errorf("the code has no place for this change any more:\n%s", r.key))
		} else if !slices.Contains(list, c) {
			list = append(list, c)
		}
	}
	return list, errors.Join(missing...)
}
