package specfile

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Position is the place of a value. Parts that are not known are empty.
type Position struct {
	File  string // or the flag that has the value
	Line  int
	Field string // such as boot.disks[0].size
}

// String returns a text such as "web.yaml:4: memory", or "line 4: memory" for pasted text.
func (p Position) String() string {
	switch {
	case p.Line > 0 && path.Base(p.File) == pastedName:
		p.File = fmt.Sprint("line ", p.Line)
	case p.Line > 0:
		p.File = fmt.Sprintf("%s:%d", p.File, p.Line)
	}
	return join(": ", p.File, p.Field)
}

// Error is a mistake in a spec.
type Error struct {
	Position
	Message string // what is wrong
	Advice  string // what to do
}

// Error returns the summary and the advice.
func (e *Error) Error() string { return join("; ", e.Summary(), e.Advice) }

// Summary returns the position and the message.
func (e *Error) Summary() string { return join(": ", e.Position.String(), e.Message) }

// Errors are all mistakes in the files of a project.
type Errors []*Error

// Error returns one line for each mistake.
func (list Errors) Error() string {
	var lines []string
	for _, e := range list {
		lines = append(lines, e.Error())
	}
	return strings.Join(lines, "\n")
}

// Add adds an error unless it is nil, and reports whether there was one. An error without a file gets the position.
func (list *Errors) Add(at Position, err error) bool {
	if err == nil {
		return false
	}

	e := Error{Message: err.Error()}
	if known, ok := errors.AsType[*Error](err); ok {
		e = *known
	}
	if e.File == "" {
		e.Position = at
	}

	isKnown := slices.ContainsFunc(*list, func(other *Error) bool { return *other == e })
	if !isKnown {
		*list = append(*list, &e)
	}
	return true
}

// Err returns the mistakes in the order of their lines, or nil for an empty list.
func (list Errors) Err() error {
	if len(list) == 0 {
		return nil
	}
	slices.SortStableFunc(list, func(a, b *Error) int { return cmp.Or(cmp.Compare(a.File, b.File), a.Line-b.Line) })
	return list
}

func invalid(message, advice string) *Error { return &Error{Message: message, Advice: advice} }

// Locate translates an error of the API about this VM into the names of a file. The line is that of
// the field, or of the nearest parent if the file lacks the field.
func (vm *VM) Locate(e *blixardv1.Error) *Error {
	field := strings.TrimPrefix(e.GetField(), "spec.")
	field = strings.TrimSuffix(field, sizeSuffix)
	if field == "spec" || field == "source" { // the whole document, and its oneof
		field = ""
	}

	known := field
	for known != "" && vm.lines[known] == 0 {
		known = parentField(known)
	}
	at := Position{File: vm.file, Line: vm.lines[known], Field: field}
	if vm.KeyOf != nil {
		at = vm.KeyOf(field, "")
	}
	return &Error{
		Position: at,
		Message:  withEnumWords(e.GetMessage()),
		Advice:   withEnumWords(e.GetAdvice()),
	}
}

// parentField returns a path without its last key or index.
func parentField(path string) string {
	end := strings.LastIndexAny(path, ".[")
	if end < 0 {
		return ""
	}
	return path[:end]
}

// join returns a and b with a separator, unless one of them is empty.
func join(separator, a, b string) string {
	if a == "" || b == "" {
		return a + b
	}
	return a + separator + b
}

// alternatives returns a text such as "a, b or c".
func alternatives(words []string) string {
	last := len(words) - 1
	return join(" or ", strings.Join(words[:last], ", "), words[last])
}
