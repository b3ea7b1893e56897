// Package manual reads the commands in a page of the documentation, and compares their output with what the page
// shows. docs/dev/manual.md describes the format. The scripts in this directory provide the machines, and TestManual
// in the package e2e runs the pages on them.
package manual

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// DefaultMachine runs the commands whose prompt has no name.
const DefaultMachine = "n1"

// Pages returns the paths of the pages that run, below the directory docs.
func Pages(docs string) []string {
	tutorials, _ := filepath.Glob(docs + "/start/*.md") // the patterns are valid
	guides, _ := filepath.Glob(docs + "/guides/*.md")
	return append(tutorials, guides...)
}

// Kind is what a Step does.
type Kind int

// The kinds of steps.
const (
	Command Kind = iota // runs Text, and compares its output with Shown
	Hidden              // runs Text
	File                // writes Text to the path Name
	Value               // makes Name the placeholder for the regular expression Text
)

// Step is one thing that the test of a page does.
type Step struct {
	Kind    Kind
	Line    int    // counts from 1
	Machine string // empty if the page names none
	Name    string
	Text    string

	// Shown has the lines below a Command. The other fields are its marks.
	Shown                   []string
	Fails, Retry, Interrupt bool
	Answers                 []string
}

var (
	promptedLine   = regexp.MustCompile(`^([a-z0-9]*)\$ (.*)`)
	shellLanguages = []string{"sh", "bash", "shell", "shell-session"}
)

type parser struct {
	lines []string
	next  int               // the index of the first unread line
	marks map[string]string // for the next block, with their arguments
	steps []Step
	errs  []error
}

// Parse returns the steps of a page in their order. The error lists each line that breaks a rule of the format, and
// the steps of the other lines are returned with it.
func Parse(page string) ([]Step, error) {
	p := &parser{lines: strings.Split(page, "\n"), marks: map[string]string{}}
	for p.next < len(p.lines) {
		line := strings.TrimSpace(p.lines[p.next])
		switch {
		case strings.HasPrefix(line, "```"):
			p.readBlock()
		case strings.HasPrefix(line, "<!--"):
			p.readComment()
		default:
			p.readProse(line)
		}
	}
	p.rejectMarks()
	return p.steps, errors.Join(p.errs...)
}

func (p *parser) failf(line int, format string, args ...any) {
	p.errs = append(p.errs, fmt.Errorf("line %d: %s", line, fmt.Sprintf(format, args...)))
}

func (p *parser) rejectMarks() {
	if len(p.marks) > 0 {
		p.failf(p.next, "a mark must stand directly before a block that it applies to")
	}
	clear(p.marks)
}

func (p *parser) takeMark(name string) (argument string, ok bool) {
	argument, ok = p.marks[name]
	delete(p.marks, name)
	return argument, ok
}

func (p *parser) readProse(line string) {
	p.next++
	if line != "" {
		p.rejectMarks()
	}
	if promptedLine.MatchString(strings.TrimLeft(line, "> ")) {
		p.failf(p.next, "a command needs a console block")
	}
}

// readThrough returns the lines up to the first one that ends with end, without the indentation of the first one.
// The first skip lines can't be the last.
func (p *parser) readThrough(end string, skip int) (lines []string) {
	first := p.next + 1
	indent := indentation(p.lines[p.next])
	for p.next < len(p.lines) {
		line := strings.TrimPrefix(p.lines[p.next], indent)
		p.next++
		lines = append(lines, line)
		if len(lines) > skip && strings.HasSuffix(strings.TrimSpace(line), end) {
			return lines
		}
	}
	p.failf(first, "the closing %s is missing", end)
	return append(lines, end)
}

func indentation(line string) string { return line[:len(line)-len(strings.TrimLeft(line, " "))] }

func (p *parser) readComment() {
	line := p.next + 1
	text := strings.TrimSpace(strings.Join(p.readThrough("-->", 0), "\n"))
	text = strings.TrimSpace(strings.TrimSuffix(strings.TrimPrefix(text, "<!--"), "-->"))

	if script, ok := strings.CutPrefix(text, "hidden"); ok {
		p.steps = append(p.steps, p.commands(Hidden, line, strings.Split(strings.TrimLeft(script, " "), "\n"))...)
		return
	}

	name, argument, _ := strings.Cut(text, ": ")
	switch name {
	case "value":
		placeholder, pattern, _ := strings.Cut(argument, " = ")
		if _, err := regexp.Compile(pattern); err != nil || pattern == "" {
			p.failf(line, "want 'value: PLACEHOLDER = REGULAR EXPRESSION'")
			return
		}
		p.steps = append(p.steps, Step{Kind: Value, Line: line, Name: placeholder, Text: pattern})
	case "file", "not run", "answers":
		if argument == "" {
			p.failf(line, "the mark %q needs a text after a colon", name)
		}
		p.marks[name] = argument
	case "fails", "retry", "interrupt":
		p.marks[name] = ""
	default:
		p.failf(line, "unknown mark %q", name)
	}
}

func (p *parser) readBlock() {
	defer p.rejectMarks()
	line := p.next + 1
	lines := p.readThrough("```", 1)
	language := strings.Trim(lines[0], "` ")
	body := lines[1 : len(lines)-1]

	if path, ok := p.takeMark("file"); ok {
		step := Step{Kind: File, Line: line, Name: path, Text: strings.Join(body, "\n") + "\n"}
		if machine, name, ok := strings.Cut(path, ":"); ok {
			step.Machine = machine
			step.Name = name
		}
		p.steps = append(p.steps, step)
		return
	}

	_, isSkipped := p.takeMark("not run")
	switch {
	case language == "console" && isSkipped:
		for _, command := range p.commands(Command, line+1, body) {
			if len(command.Shown) > 0 {
				p.failf(command.Line, "a command that is not run must show no output")
			}
		}
	case language == "console":
		p.addMarked(p.commands(Command, line+1, body))
	case slices.ContainsFunc(body, promptedLine.MatchString):
		p.failf(line, "a command needs a console block")
	case slices.Contains(shellLanguages, language) && !isSkipped:
		p.failf(line, "a script needs the mark 'file' or 'not run'")
	}
}

// addMarked adds the commands of a block, with its marks.
func (p *parser) addMarked(commands []Step) {
	_, retry := p.takeMark("retry")
	for i, command := range commands {
		command.Retry = retry
		if i == len(commands)-1 {
			_, command.Fails = p.takeMark("fails")
			_, command.Interrupt = p.takeMark("interrupt")
			if answers, ok := p.takeMark("answers"); ok {
				command.Answers = strings.Split(answers, ", ")
			}
		}
		p.steps = append(p.steps, command)
	}
}

// commands splits lines at their prompts. first is the number of the first line.
func (p *parser) commands(kind Kind, first int, lines []string) (list []Step) {
	for i, line := range lines {
		if match := promptedLine.FindStringSubmatch(line); match != nil {
			list = append(list, Step{Kind: kind, Line: first + i, Machine: match[1], Text: match[2]})
			continue
		}
		if len(list) == 0 {
			if line != "" {
				p.failf(first+i, "%q follows no prompt", line)
			}
			continue
		}

		last := &list[len(list)-1]
		if kind == Hidden || strings.HasSuffix(last.Text, `\`) {
			last.Text += "\n" + line
		} else {
			last.Shown = append(last.Shown, line)
		}
	}
	return list
}

// On returns the machine of the step.
func (s Step) On() string { return cmp.Or(s.Machine, DefaultMachine) }

// Rewrite returns the page with other output below the last of steps, which are all steps up to a Command.
// The page may have been edited since they were parsed. If the command is gone, the page is returned as it is.
func Rewrite(page string, steps []Step, output []string) string {
	command := steps[len(steps)-1]
	isOther := func(s Step) bool { return s.Kind != Command || s.Machine != command.Machine || s.Text != command.Text }
	index := len(slices.DeleteFunc(slices.Clone(steps), isOther)) - 1

	present, _ := Parse(page) // a mistake in another line does not matter here
	present = slices.DeleteFunc(present, isOther)
	if index >= len(present) {
		return page
	}
	target := present[index]

	lines := strings.Split(page, "\n")
	var indented []string
	for _, line := range output {
		indented = append(indented, strings.TrimRight(indentation(lines[target.Line-1])+line, " "))
	}
	start := target.Line + strings.Count(target.Text, "\n")
	return strings.Join(slices.Replace(lines, start, start+len(target.Shown), indented...), "\n")
}
