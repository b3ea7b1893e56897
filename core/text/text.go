// Package text has the sentences of errors, events and statuses that the state stores.
//
// # The model
//
//	Apply ──► name of a Template, arguments ──► replicated state
//	                                                  │
//	                  sentence ◄── Fill, Sentence ◄───┘  where a person reads it
//
// A better wording should also reach the messages that an older build has stored, and programs need a
// stable reason. So the state stores names and arguments, and no sentences. An argument is a number,
// a name or an identifier, or another template with its arguments ([Template.With]).
//
// An error stores both in fields of their own. Everything else that is stored, such as the message of
// an event, is a string, and has them in a marker:
//
//	"\x1eHostLost\x1dn1\x1f"  ──►  "the host n1 was lost, and all its leases have expired"
//
// # Writing a template
//
// Only a message that the state stores needs a template. That includes the refusals of Apply, because
// a repeated request gets the stored answer. Any other message, such as the summary of 'vm explain', is
// a plain string where it is used. Give each variant of a sentence its own template, and don't join
// fragments: a nested template is a reason, a remedy, or a value such as a time or a list.
//
// A place like %[1]s in a command, or after a flag, is one word, which is quoted for a shell when the template is filled.
// So pass a path as it is. For several words, write %[1]v, and pass [Words] or a list of validated names.
//
// The message says what is wrong, with the value. The advice says what to do next. Both are
// clauses without a full stop. All templates are in this package, where a test reads them as a whole:
// validation.go (specs), refusals.go (other requests), events.go, reasons.go, and a file for each larger feature.
package text

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"

	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The stored bytes of an argument are limited, because users control some arguments. A command works only
// with whole words, so those may be as long as a path.
const (
	maxArgument = 200
	maxWord     = 4096
)

// A marker is begin, the name of a template, its arguments, each after a next, and end.
const (
	begin = advice.MarkerBegin
	next  = advice.MarkerNext
	end   = advice.MarkerEnd
	// maxDepth limits the nesting of markers.
	maxDepth = 8
)

// Template is a sentence with places for arguments: %[1]s as it is, %[1]q in quotes.
type Template struct {
	// Name is the stable reason that programs can compare.
	Name            string
	message, advice string
	compute         func(args []string) string // instead of message
	takesWords      bool                       // compute puts all arguments into a command
}

var templates = map[string]*Template{}

func define(name, message, advice string) *Template {
	return registerTemplate(&Template{Name: name, message: message, advice: advice})
}

// Computed returns a template whose sentence f creates. F must accept any number of arguments.
func Computed(name string, f func(args []string) string) *Template {
	return registerTemplate(&Template{Name: name, compute: f})
}

func registerTemplate(t *Template) *Template {
	if templates[t.Name] != nil {
		panic("text: two templates are named " + t.Name)
	}
	templates[t.Name] = t
	return t
}

// Error returns an error with a template's reason and sentences. Field may be empty.
func Error(code logv1.ErrorCode, field string, t *Template, args ...any) *logv1.Error {
	err := &logv1.Error{Code: code, Field: field, Reason: t.Name}
	for i, a := range args {
		err.Args = append(err.Args, t.formatArgument(i, a))
	}
	Fill(err)
	return err
}

// Invalid returns an error about a field whose value is wrong in every state of the cluster.
func Invalid(field string, t *Template, args ...any) *logv1.Error {
	return Error(logv1.ErrorCode_ERROR_CODE_INVALID, field, t, args...)
}

// FailedPrecondition returns an error about a request that another state could accept. Field may be empty.
func FailedPrecondition(field string, t *Template, args ...any) *logv1.Error {
	return Error(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, field, t, args...)
}

// With returns a marker for the state. [Sentence] turns it into the message of the template.
func (t *Template) With(args ...any) string {
	const usualArgumentBytes = 8
	var b strings.Builder
	b.Grow(1 + len(t.Name) + usualArgumentBytes*len(args) + 1)
	b.WriteByte(begin)
	b.WriteString(t.Name)
	for i, a := range args {
		b.WriteByte(next)
		b.WriteString(t.formatArgument(i, a))
	}
	b.WriteByte(end)
	return b.String()
}

// Matches reports whether a string of the state begins with a marker of the template.
func (t *Template) Matches(s string) bool {
	rest, hasName := strings.CutPrefix(s, string(begin)+t.Name)
	return hasName && strings.IndexAny(rest, string([]byte{next, end})) == 0
}

// formatArgument returns an argument as it is stored: valid UTF-8, of bounded length, and without stray separators.
func (t *Template) formatArgument(index int, a any) string {
	s, isString := a.(string)
	if !isString {
		s = fmt.Sprint(a)
	}
	s = strings.ToValidUTF8(s, "\uFFFD")
	if strings.IndexByte(s, begin) >= 0 && isBalanced(s) { // a marker must stay whole; its arguments are bounded
		return s
	}
	s = advice.Unmarked(s)

	limit := maxArgument
	if len(s) > limit && t.isWord(index) {
		limit = maxWord
	}
	if len(s) > limit {
		s = strings.ToValidUTF8(s[:limit], "") + "..." // the cut may have split a character
	}
	return s
}

// isBalanced reports whether each separator is in a complete marker. Any other could end the argument, and supply
// the next ones, such as the name in a command.
func isBalanced(s string) bool {
	depth := 0
	for i := range len(s) {
		switch {
		case s[i] == begin:
			depth++
		case (s[i] == next || s[i] == end) && depth == 0:
			return false
		case s[i] == end:
			depth--
		}
	}
	return depth == 0
}

// Sentence returns a string of the state with a sentence in place of each marker. Any string is
// valid, because hosts send some of them.
func Sentence(s string) string {
	if strings.IndexByte(s, begin) < 0 {
		return s
	}
	return (&reader{s: s}).expandText(0)
}

// Marked reports whether encoded data may contain a marker: begin and the first letter of a name.
func Marked(b []byte) bool {
	for {
		i := bytes.IndexByte(b, begin)
		if i < 0 || i+1 == len(b) {
			return false
		}
		b = b[i+1:]
		if b[0] >= 'A' && b[0] <= 'Z' {
			return true
		}
	}
}

// reader has the part of a string that is not expanded yet.
type reader struct{ s string }

// expandText consumes and expands the input up to the next separator or end of the enclosing marker.
func (r *reader) expandText(depth int) string {
	var b strings.Builder
	for r.s != "" {
		// Plain text is copied up to the next special byte.
		i := strings.IndexAny(r.s, string([]byte{begin, next, end}))
		if i < 0 {
			i = len(r.s)
		}
		b.WriteString(r.s[:i])
		r.s = r.s[i:]
		if r.s == "" {
			break
		}

		// Inside a marker, next and end belong to expandMarker.
		isMarker := r.s[0] == begin
		if !isMarker && depth > 0 {
			break
		}

		// A separator outside a marker is dropped, and so is the begin of a marker that is nested too deeply.
		r.s = r.s[1:]
		if isMarker && depth < maxDepth {
			b.WriteString(r.expandMarker(depth + 1))
		}
	}
	return b.String()
}

// expandMarker consumes a marker from its name on, and returns its sentence.
func (r *reader) expandMarker(depth int) string {
	name := r.expandText(depth)

	var args []string
	for r.s != "" && r.s[0] == next {
		r.s = r.s[1:]
		args = append(args, r.expandText(depth))
	}

	if r.s != "" { // a truncated marker has no end
		r.s = r.s[1:]
	}
	return renderTemplate(name, args)
}

// renderTemplate returns a template's message. An unknown template, from a newer version, is shown
// as its name and arguments.
func renderTemplate(name string, args []string) string {
	if t := templates[name]; t != nil {
		return t.fillFormat(t.message, args)
	}
	if remedy := advice.RemedyName(name); remedy.IsKnown() {
		return remedy.With(args...).String()
	}
	return strings.Join(append([]string{name}, args...), " ")
}

// Fill sets the message and advice of a stored error. An error with an unknown reason, as from a
// newer version, keeps its sentences, or else shows its reason and arguments.
func Fill(err *logv1.Error) {
	args := make([]string, len(err.GetArgs()))
	for i, a := range err.GetArgs() {
		args[i] = Sentence(a)
	}

	t := templates[err.GetReason()]
	if t == nil {
		if err != nil && err.Message == "" {
			err.Message = renderTemplate(err.Reason, args)
		}
		return
	}
	err.Message = t.fillFormat(t.message, args)
	err.Advice = t.fillFormat(t.advice, args)
}

// Strip removes the sentences that Fill can create, before an error is stored.
func Strip(err *logv1.Error) {
	if templates[err.GetReason()] != nil {
		err.Message = ""
		err.Advice = ""
	}
}

// fillFormat puts args into format, which is the message or the advice of the template.
func (t *Template) fillFormat(format string, args []string) string {
	if t.compute != nil {
		return t.compute(args)
	}
	if !strings.Contains(format, "%") { // Sprintf would append a complaint about the unused arguments
		return format
	}

	list := make([]any, len(args))
	for i, a := range args {
		// A quoted argument repeats the input of a user.
		if isQuoted := strings.Contains(format, "%["+strconv.Itoa(i+1)+"]q"); !isQuoted {
			a = withVolumeNames(a)
		}
		list[i] = argument(a)
	}
	return fmt.Sprintf(withWordPlaces(format), list...)
}
