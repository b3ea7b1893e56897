package nixflake

import (
	"path"
	"regexp"
	"slices"
	"strings"
)

// A VM with copies can't start if its microvm.preStart deletes, renames or truncates an image. This file finds the usual
// commands for that in the text of the script. It runs nothing, so it misses a computed name, and a command in another program.
// The result only ever refuses copies, and never decides that data may be deleted. No option overrides that refusal, so a
// command that may well be harmless does not count.

// ReplacedImages returns the images among the volumes that PreStart deletes, moves or overwrites.
func (c *Config) ReplacedImages() (images []string) {
	uses := findFileUses(c.PreStart)
	for _, volume := range c.Volumes {
		isIn := func(patterns []string) bool {
			return slices.ContainsFunc(patterns, func(pattern string) bool { return namesImage(pattern, volume.Image) })
		}

		// A script that tests for an image writes it if it is missing, and the host has created it by then.
		isOverwritten := isIn(uses.written) && !isIn(uses.tested)
		if isOverwritten || isIn(uses.removed) {
			images = append(images, volume.Image)
		}
	}
	return images
}

// namesImage reports whether a path or a glob of a script matches an image in the VM's directory. A full path counts if it
// is in a directory of microvm.nix's host module, which is the working directory for which the script was written.
func namesImage(pattern, image string) bool {
	pattern = path.Clean(pattern)
	if stateDir := path.Dir(path.Dir(pattern)); path.IsAbs(pattern) && path.Base(stateDir) == "microvms" {
		pattern = path.Base(pattern)
	}
	isMatch, _ := path.Match(pattern, path.Clean(image)) // a malformed glob matches nothing
	return isMatch
}

// fileUses has the paths and globs of a script, by what its commands do with them.
type fileUses struct {
	removed, written, tested []string
}

func findFileUses(script string) (uses fileUses) {
	variables := map[string][]string{"PWD": {"."}}
	dirs := dirStack{"."}
	for _, words := range splitCommands(script) {
		var expanded []string
		for _, word := range words {
			expanded = append(expanded, expandWord(word, variables)...)
		}

		// Skip what precedes the name of the program.
		for len(expanded) > 0 {
			if assignment := shellAssignment.FindStringSubmatch(expanded[0]); assignment != nil {
				variables[assignment[1]] = []string{assignment[2]}
			} else if !slices.Contains(commandPrefixes, path.Base(expanded[0])) {
				break
			}
			expanded = expanded[1:]
		}

		switch {
		case len(expanded) == 0:
		case len(expanded) > 2 && expanded[0] == "for":
			variables[expanded[1]] = expanded[3:]
		default:
			program := path.Base(expanded[0])
			dirs = dirs.after(program, operandsOf(expanded[1:]))

			var own fileUses
			own.addCommand(program, expanded[1:])
			uses.removed = append(uses.removed, dirs.resolve(own.removed)...)
			uses.written = append(uses.written, dirs.resolve(own.written)...)
			uses.tested = append(uses.tested, dirs.resolve(own.tested)...)
		}
	}
	return uses
}

// dirStack has the working directories of a script, with the present one last. The VM's directory is ".".
type dirStack []string

// after returns the stack that a command leaves. A subshell counts as pushd and popd.
func (d dirStack) after(program string, operands []string) dirStack {
	last := len(d) - 1
	switch program {
	case "(":
		return append(d, d[last])
	case ")", "popd":
		return d[:max(last, 1)] // a pattern of case has no "("
	case "cd", "pushd":
		target := "." // as 'cd -' usually is
		if len(operands) > 0 {
			target = d.resolve(operands)[0]
		}
		if program == "cd" {
			d = d[:last]
		}
		return append(d, target)
	}
	return d
}

// resolve returns what some paths mean in the present directory.
func (d dirStack) resolve(paths []string) (resolved []string) {
	dir := d[len(d)-1]
	for _, name := range paths {
		if !path.IsAbs(name) && len(dir) <= maxPathBytes {
			name = path.Join(dir, name)
		}
		resolved = append(resolved, name)
	}
	return resolved
}

func operandsOf(args []string) []string {
	return slices.DeleteFunc(slices.Clone(args), func(arg string) bool { return strings.HasPrefix(arg, "-") })
}

func (u *fileUses) addCommand(program string, args []string) {
	operands := operandsOf(args)
	if len(operands) == 0 {
		return
	}
	sources := operands[:len(operands)-1]
	target := operands[len(operands)-1]

	program, _, _ = strings.Cut(program, ".") // mkfs.ext4
	switch program {
	case "[", "[[", "test", "blkid":
		u.tested = append(u.tested, operands...)
	case "rm", "unlink", "shred":
		u.removed = append(u.removed, operands...)
	case "truncate", "fallocate", "wipefs", "mkfs", "mke2fs", "mkswap", redirection:
		u.written = append(u.written, operands...)

	case "mv", "cp", "install", "ln", "rsync":
		if i := slices.Index(args, "-t"); i >= 0 && i+1 < len(args) && program != "rsync" {
			target = args[i+1]
			sources = operandsOf(slices.Concat(args[:i], args[i+2:]))
		}
		if program == "mv" {
			u.removed = append(u.removed, sources...)
		}
		if slices.Contains(args, "-n") || slices.Contains(args, "--no-clobber") {
			return
		}
		u.written = append(u.written, target)

		// The target may be a directory. A glob does not show which files arrive there.
		for _, source := range sources {
			if name := path.Base(source); !strings.ContainsAny(name, "*?[") {
				u.written = append(u.written, path.Join(target, name))
			}
		}

	case "dd":
		for _, operand := range operands {
			if file, isOutput := strings.CutPrefix(operand, "of="); isOutput {
				u.written = append(u.written, file)
			}
		}
	case "qemu-img":
		if operands[0] == "create" {
			u.written = append(u.written, operands...)
		} else if operands[0] == "convert" {
			u.written = append(u.written, target)
		}
	case "find":
		deletes := slices.ContainsFunc(args, func(arg string) bool { return arg == "-delete" || path.Base(arg) == "rm" })
		if i := slices.Index(args, "-name"); deletes && i >= 0 && i+1 < len(args) {
			u.removed = append(u.removed, path.Join(operands[0], args[i+1]))
		}
	}
}

// redirection is the name of a command of splitCommands that stands for an output redirection.
const redirection = ">"

// commandPrefixes are the words that may precede the name of a program.
var commandPrefixes = []string{
	"!", "{", "if", "then", "elif", "else", "do", "while", "until", "command", "env", "export", "local", "readonly", "busybox", "coreutils",
}

var (
	// shellToken matches a continued line, a comment, a redirection, the end of a command, or a word.
	shellToken = regexp.MustCompile(`\\\n|#.*|\d?[<>][<>&|]*|[;&|()\n` + "`]|" +
		`(?:'[^']*'|"(?:\\(?s:.)|[^"\\])*"|\\.|[^\s;&|()<>'"\\` + "`])+")
	shellAssignment = regexp.MustCompile(`^(\w+)=(.*)$`)
	shellVariable   = regexp.MustCompile(`\$\{?(\w+)\}?`)
	shellBraces     = regexp.MustCompile(`\{([^{}]*,[^{}]*)\}`)
	shellQuotes     = strings.NewReplacer(`'`, "", `"`, "", `\`, "")
)

// splitCommands returns the words of each simple command of a shell script, without quotes. A parenthesis is a command too.
func splitCommands(script string) (commands [][]string) {
	var words []string
	var operator string // the redirection whose file is the next word
	for _, token := range shellToken.FindAllString(strings.ReplaceAll(script, "$(pwd)", ".")+"\n", -1) {
		symbol := strings.TrimLeft(token, "0123456789")
		switch {
		case token == "\\\n" || token[0] == '#':
		case strings.Contains(";&|()\n`", token):
			commands = append(commands, words)
			if token == "(" || token == ")" {
				commands = append(commands, []string{token})
			}
			words = nil
			operator = ""
		case strings.HasPrefix(symbol, "<") || strings.HasPrefix(symbol, ">"):
			operator = symbol
		case operator == ">" || operator == ">|":
			commands = append(commands, []string{redirection, shellQuotes.Replace(token)})
			operator = ""
		case operator != "":
			operator = ""
		default:
			words = append(words, shellQuotes.Replace(token))
		}
	}
	return commands
}

// maxExpansions limits the results of expandWord, which can double with each variable.
const maxExpansions = 64

// expandWord returns the values that a word can have with the known variables, and with its first {a,b} expanded.
func expandWord(word string, variables map[string][]string) []string {
	words := []string{word}
	substitute := func(old string, values []string) {
		var next []string
		for _, word := range words {
			for _, value := range values {
				next = append(next, strings.Replace(word, old, value, 1))
			}
		}
		words = next[:min(len(next), maxExpansions)]
	}

	for _, reference := range shellVariable.FindAllStringSubmatch(word, -1) {
		values := variables[reference[1]]
		isTooLong := slices.ContainsFunc(values, func(value string) bool { return len(value) > maxPathBytes })
		if len(values) > 0 && !isTooLong {
			substitute(reference[0], values)
		}
	}
	if braces := shellBraces.FindStringSubmatch(word); braces != nil {
		substitute(braces[0], strings.Split(braces[1], ","))
	}
	return words
}

// maxPathBytes is the length from which the value of a variable is not expanded, because it can't be a path.
const maxPathBytes = 4096
