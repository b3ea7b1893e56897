// Package advice writes the commands that Blixard suggests to its users, and the remedies that hosts report.
//
// A user pastes such a command into a shell, and its values may come from a file name, an image or a guest. So a
// command is a list of words, and only this package quotes them:
//
//	command := advice.Blixard("cp", "db:/data/my file", ".")
//	command.String()            blixard cp "db:/data/my file" .
//	"run " + command.Quoted()   run 'blixard cp "db:/data/my file" .'
//
// Sentences put commands in single quotes, so words get double quotes. A sentence that spells out its command takes
// each value from [Word]. Only a validated name, such as that of a VM, needs neither.
package advice

import (
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Command is a program and its arguments, as the program is to receive them.
type Command []string

// Blixard returns the command blixard with these arguments.
func Blixard(arguments ...string) Command { return Command{"blixard"}.With(arguments...) }

// With returns a copy of the command with more arguments.
func (c Command) With(arguments ...string) Command { return slices.Concat(c, arguments) }

// String returns the command as one line for a POSIX shell.
func (c Command) String() string {
	words := make([]string, len(c))
	for i, word := range c {
		words[i] = Word(word)
	}
	return strings.Join(words, " ")
}

// Quoted returns the command as a sentence shows it, in single quotes.
func (c Command) Quoted() string { return "'" + c.String() + "'" }

// Join returns several pieces of advice as one, without the empty ones.
func Join(pieces ...string) string {
	return strings.Join(slices.DeleteFunc(slices.Clone(pieces), func(piece string) bool { return piece == "" }), "; ")
}

// Path returns a file's path as an argument that no program takes for a flag. The result is not quoted yet.
func Path(path string) string {
	if strings.HasPrefix(path, "-") {
		return "./" + path
	}
	return path
}

// Word returns the text from which a POSIX shell reads exactly one word, the value. The text has only printable
// characters, so it stays on its line and can't control a terminal.
func Word(value string) string {
	if value == "" {
		return `""`
	}
	// zsh replaces =ls with the path of that program.
	if value[0] != '=' && !strings.ContainsFunc(value, needsQuotes) {
		return value
	}

	var word strings.Builder
	for value != "" {
		end := strings.IndexFunc(value, breaksQuotes)
		if end < 0 {
			end = len(value)
		}
		if end > 0 {
			word.WriteString(`"` + inDoubleQuotes.Replace(value[:end]) + `"`)
		} else {
			_, end = utf8.DecodeRuneInString(value)
			word.WriteString(escape(value[:end]))
		}
		value = value[end:]
	}
	return word.String()
}

var inDoubleQuotes = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "$", `\$`, "`", "\\`")

func needsQuotes(r rune) bool {
	return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("-_./:=@%+,", r)
}

// breaksQuotes reports whether a character can't stand in double quotes. An interactive shell expands ! there.
func breaksQuotes(r rune) bool { return r == '!' || r == utf8.RuneError || !unicode.IsPrint(r) }

// escape returns one such character. The form $'\012' is in POSIX since 2024, and is harmless text for an older shell.
func escape(character string) string {
	if character == "!" {
		return `\!`
	}
	var octal strings.Builder
	for _, b := range []byte(character) {
		fmt.Fprintf(&octal, `\%03o`, b)
	}
	return "$'" + octal.String() + "'"
}
