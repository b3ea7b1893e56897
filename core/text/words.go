package text

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/blixard/blixard/proto/advice"
)

// Words has any number of words of a command as its arguments. Its marker belongs in a place like %[1]v.
var Words = computedWords("Words", func(words []string) string { return advice.Command(words).String() })

// computedWords is Computed for a template that puts all of its arguments into a command.
func computedWords(name string, f func(args []string) string) *Template {
	t := Computed(name, f)
	t.takesWords = true
	return t
}

// commands matches the parts of a sentence that a user pastes into a shell: a command in quotes, a sentence
// that is or ends with a command, and a flag with its value.
var commands = regexp.MustCompile("(^|[ (])('[a-z][^']*'|`[^`]*`|--[a-z-]+[ =][^ ]+)|(^|: )blixard [^;]*")

var stringPlace = regexp.MustCompile(`(%\[\d\])s`)

// wordVerb is the verb that a place in a command gets when its template is filled.
const wordVerb = 'a'

// withWordPlaces returns a format in which each %[1]s in a command has wordVerb.
func withWordPlaces(format string) string {
	if !strings.ContainsAny(format, "'`") && !strings.Contains(format, "--") && !strings.Contains(format, "blixard ") {
		return format // most sentences, and much faster
	}
	return commands.ReplaceAllStringFunc(format, func(command string) string {
		return stringPlace.ReplaceAllString(command, "${1}"+string(wordVerb))
	})
}

// isWord reports whether the argument at an index is a part of a command.
func (t *Template) isWord(index int) bool {
	place := "%[" + strconv.Itoa(index+1) + "]" + string(wordVerb)
	return t.takesWords || strings.Contains(withWordPlaces(t.message)+withWordPlaces(t.advice), place)
}

// argument is the value for the places of a format.
type argument string

// Format implements fmt.Formatter.
func (a argument) Format(to fmt.State, verb rune) {
	switch verb {
	case wordVerb:
		fmt.Fprint(to, advice.Word(string(a)))
	case 'q':
		fmt.Fprint(to, strconv.Quote(string(a)))
	default:
		fmt.Fprint(to, string(a))
	}
}
