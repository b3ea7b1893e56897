// Package clitest lets tests compare the commands and flags that a text names with the real grammar.
package clitest

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// FindSubcommand returns the child of n with a name or an alias, or nil.
func FindSubcommand(n *kong.Node, name string) *kong.Node {
	for _, c := range n.Children {
		if c.Name == name || slices.Contains(c.Aliases, name) {
			return c
		}
	}
	return nil
}

// hasFlag reports whether a command accepts a flag: its own, or one of all commands.
func hasFlag(command *kong.Node, flag string) bool {
	isSeveralShortFlags := len(flag) > 2 && flag[1] != '-' // such as -it
	if isSeveralShortFlags {
		return hasFlag(command, flag[:2]) && hasFlag(command, "-"+flag[2:])
	}

	for _, group := range command.AllFlags(false) {
		for _, f := range group {
			spellings := []string{"--" + f.Name, "-" + string(f.Short), "--no-" + f.Name}
			if slices.Contains(spellings, flag) {
				return true
			}
		}
	}
	return false
}

// anyHasFlag reports whether any command accepts a flag.
func anyHasFlag(n *kong.Node, flag string) bool {
	return hasFlag(n, flag) || slices.ContainsFunc(n.Children, func(c *kong.Node) bool { return anyHasFlag(c, flag) })
}

var (
	flagWord            = regexp.MustCompile(`^--?[a-z][a-z0-9-]*`)
	commandWord         = regexp.MustCompile(`^[a-z][a-z-]*$`)
	trailingPunctuation = regexp.MustCompile(`[,;:.)'"]+$`)
)

// ordinaryWords name a command only after "blixard".
var ordinaryWords = []string{"run", "start", "stop", "create", "restart", "port"}

// WrongAdvice lists the commands and flags in a text that don't exist. A flag without a command
// before it must belong to ran, or to any command if ran is nil.
func WrongAdvice(root, ran *kong.Node, text string) (wrong []string) {
	r := adviceReader{root: root, ran: ran, words: strings.Fields(text)}
	for ; r.at < len(r.words); r.at++ {
		if trimOpening(r.words[r.at]) == "blixard" {
			r.at++
		}

		start := r.at
		command := r.readCommand()
		r.checkSubcommand(command, start)
		r.readArguments(command)
	}
	return r.wrong
}

// An adviceReader finds the command lines in a text, and collects their mistakes.
type adviceReader struct {
	root, ran *kong.Node
	words     []string
	at        int // the index of the current word
	wrong     []string
}

func (r *adviceReader) reportf(format string, args ...any) {
	r.wrong = append(r.wrong, fmt.Sprintf(format, args...))
}

// trimOpening removes the quotes and parentheses at the start of a word.
func trimOpening(word string) string { return strings.TrimLeft(word, `'"(`) }

// endsPhrase reports whether punctuation follows a word.
func endsPhrase(word string) bool { return trailingPunctuation.MatchString(word) }

// isComplete reports whether a node is a command that can run, as opposed to a group or the root.
func (r *adviceReader) isComplete(command *kong.Node) bool {
	return command != r.root && len(command.Children) == 0
}

// readCommand returns the command or group that the next words name, or else the root. It stops at the
// first other word, or at a name that ends its phrase.
func (r *adviceReader) readCommand() *kong.Node {
	command := r.root
	for ; r.at < len(r.words); r.at++ {
		word := r.words[r.at]
		isFirst := command == r.root
		if isFirst {
			word = trimOpening(word)
		}

		child := FindSubcommand(command, trailingPunctuation.ReplaceAllString(word, ""))
		if child == nil {
			break
		}
		followsProgram := r.at > 0 && strings.HasSuffix(r.words[r.at-1], "blixard")
		isProse := slices.Contains(ordinaryWords, child.Name) && !followsProgram
		if isFirst && isProse {
			break
		}

		command = child
		if endsPhrase(word) {
			break
		}
	}
	return command
}

// checkSubcommand reports the current word if it follows "blixard" or "blixard GROUP", because readCommand has not found
// it there. start is the index of the group's first word.
func (r *adviceReader) checkSubcommand(command *kong.Node, start int) {
	followsProgram := start > 0 && trimOpening(r.words[start-1]) == "blixard"
	if !followsProgram || r.isComplete(command) {
		return
	}
	if r.at == len(r.words) || endsPhrase(r.words[r.at-1]) {
		return
	}

	word := trailingPunctuation.ReplaceAllString(r.words[r.at], "")
	if strings.HasPrefix(word, "-") {
		return
	}

	// The program's name is also followed by a version or a placeholder, and help is not part of the grammar.
	if command == r.root && (word == "help" || !commandWord.MatchString(word)) {
		return
	}
	r.reportf("there is no command %q", command.FullPath()+" "+word)
}

// readArguments checks the flags of a complete command, and stops at the last word of its command line.
// After anything else, it checks only the current word.
func (r *adviceReader) readArguments(command *kong.Node) {
	isComplete := r.isComplete(command)
	for ; r.at < len(r.words); r.at++ {
		word := trimOpening(r.words[r.at])
		if word == "blixard" && isComplete {
			r.at-- // this word begins the next command line
			return
		}
		if slices.Contains([]string{"--", "firewall-cmd", "restic", "conntrack"}, word) { // the rest is another program's
			r.skipPhrase()
			return
		}

		if flag := flagWord.FindString(word); flag != "" {
			r.checkFlag(command, flag)
		}
		if !isComplete || endsPhrase(r.words[r.at]) {
			return
		}
	}
}

// skipPhrase advances to the last word of the current phrase.
func (r *adviceReader) skipPhrase() {
	for r.at < len(r.words)-1 && !endsPhrase(r.words[r.at]) {
		r.at++
	}
}

func (r *adviceReader) checkFlag(command *kong.Node, flag string) {
	if r.isComplete(command) {
		if !hasFlag(command, flag) {
			r.reportf("%s has no flag %s", command.FullPath(), flag)
		}
		return
	}

	// Without a command, only long flags are checked.
	if !strings.HasPrefix(flag, "--") {
		return
	}
	if r.ran != nil && !hasFlag(r.ran, flag) {
		r.reportf("%s has no flag %s", r.ran.FullPath(), flag)
	} else if !anyHasFlag(r.root, flag) {
		r.reportf("no command has a flag %s", flag)
	}
}
