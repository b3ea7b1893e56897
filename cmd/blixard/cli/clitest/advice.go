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
func hasFlag(n *kong.Node, flag string) bool {
	if len(flag) > 2 && flag[1] != '-' { // such as -it
		return hasFlag(n, flag[:2]) && hasFlag(n, "-"+flag[2:])
	}
	for _, group := range n.AllFlags(false) {
		for _, f := range group {
			names := append([]string{"--" + f.Name, "-" + string(f.Short)}, "--no-"+f.Name)
			if slices.Contains(names, flag) {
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
	trailingPunctuation = regexp.MustCompile(`[,;:.)'"]+$`)
)

// ordinaryWords name a command only after "blixard".
var ordinaryWords = []string{"run", "start", "stop", "create", "restart", "port"}

// WrongAdvice lists the commands and flags in a text that don't exist. A flag without a command
// before it must belong to ran, or to any command if ran is nil.
func WrongAdvice(root, ran *kong.Node, text string) (wrong []string) {
	words := strings.Fields(text)
	for i := 0; i < len(words); i++ {
		word := strings.TrimLeft(words[i], `'"(`)
		n := root
		if word == "blixard" {
			i++
			if i == len(words) {
				return wrong
			}
		}
		from := i
		for ; i < len(words); i++ { // the words that name a command
			word = words[i]
			if i == from {
				word = strings.TrimLeft(word, `'"(`)
			}
			c := FindSubcommand(n, trailingPunctuation.ReplaceAllString(word, ""))
			if c == nil || n == root && slices.Contains(ordinaryWords, c.Name) && (i == 0 || !strings.HasSuffix(words[i-1], "blixard")) {
				break
			}
			n = c
			if trailingPunctuation.MatchString(word) {
				break
			}
		}
		named := n != root && len(n.Children) == 0
		if from > 0 && strings.TrimLeft(words[from-1], `'"(`) == "blixard" && n != root && !named &&
			i < len(words) && !trailingPunctuation.MatchString(words[i-1]) && !strings.HasPrefix(words[i], "-") {
			wrong = append(wrong, fmt.Sprintf("there is no command %q", n.FullPath()+" "+words[i]))
		}
		for ; i < len(words); i++ { // its flags and arguments
			word = strings.TrimLeft(words[i], `'"(`)
			if word == "blixard" && named {
				i--
				break
			}
			if word == "--" || word == "firewall-cmd" { // the rest is another program's
				for i < len(words)-1 && !trailingPunctuation.MatchString(words[i]) {
					i++
				}
				break
			}
			if flag := flagWord.FindString(word); flag != "" && (named || strings.HasPrefix(flag, "--")) {
				switch {
				case named && !hasFlag(n, flag):
					wrong = append(wrong, fmt.Sprintf("%s has no flag %s", n.FullPath(), flag))
				case !named && ran != nil && !hasFlag(ran, flag):
					wrong = append(wrong, fmt.Sprintf("%s has no flag %s", ran.FullPath(), flag))
				case !named && !anyHasFlag(root, flag):
					wrong = append(wrong, fmt.Sprintf("no command has a flag %s", flag))
				}
			}
			if !named || trailingPunctuation.MatchString(words[i]) {
				break
			}
		}
	}
	return wrong
}
