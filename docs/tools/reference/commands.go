package main

import (
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/cli"
)

// Commands adds a page for each top-level command, and returns their index.
func (g *generator) Commands() string {
	index := newGroupedTables("Command", "Description")
	for _, command := range g.commands.Children {
		var page blocks
		g.addCommand(&page, "#", command)
		page.add("See also [the flags of every command](../commands.md#flags-of-every-command) and [the exit codes](../exit-codes.md).")

		name := "commands/" + command.Name + ".md"
		g.addPage(name, page.String())
		index.add("## "+groupTitle(command.Group), link(code(command.Name), name), prose(command.Help))
	}
	return index.String()
}

// Undos returns the table of 'blixard help undo', and its notes.
func (g *generator) Undos() string {
	undos := newTable("To", "Use", "You get")
	for _, undo := range cli.Undos {
		noun, _, _ := strings.Cut(undo.Command, " ")
		target := "commands/" + noun + ".md" + anchor("blixard "+undo.Command)
		undos.add(prose(undo.Goal), link(code(undo.Command), target), prose(undo.Result))
	}
	return undos.String() + "\n\n" + prose(strings.Join(cli.UndoNotes, "\n"))
}

// addCommand adds the sections of a command and of all commands below it.
func (g *generator) addCommand(page *blocks, level string, command *kong.Node) {
	name := fullName(command)
	page.add(level+" "+name, g.describe(name, command.Help), codeBlock(usage(command)))
	if len(command.Aliases) > 0 {
		page.add("You can also write " + codeList(command.Aliases) + " for " + code(command.Name) + ".")
	}
	page.add(longHelp(command.Detail)...)

	arguments := newTable("Argument", "Description")
	for _, argument := range command.Positional {
		arguments.add(code("<"+argument.Name+">"), g.describeValue(name, argument))
	}
	subcommands := newTable("Command", "Description")
	for _, child := range command.Children {
		subcommands.add(link(code(child.Name), anchor(fullName(child))), prose(child.Help))
	}
	page.add(subcommands.String(), arguments.String(), g.flags(command))

	if message := printed[strings.TrimPrefix(name, "blixard ")]; message != nil {
		page.add("With `-o json`, the result has the fields of " + typeLink("../api/", message.ProtoReflect().Descriptor()) + ".")
	}
	for _, child := range command.Children {
		g.addCommand(page, "##", child)
	}
}

// fullName returns the words of a command. Unlike kong's FullPath, it has no aliases.
func fullName(command *kong.Node) string {
	if command.Parent == nil {
		return command.Name
	}
	return fullName(command.Parent) + " " + command.Name
}

// usage puts the flags before the arguments, because some commands pass later ones to a program.
func usage(command *kong.Node) string {
	const withoutHidden = true
	words := []string{fullName(command), command.FlagSummary(withoutHidden), "[flags]"}
	for _, argument := range command.Positional {
		words = append(words, argument.Summary())
	}
	if len(command.Children) > 0 {
		words = append(words, "<command>")
	}
	return joinNonEmpty(" ", words...)
}

// longHelp converts paragraphs that may end with indented examples.
func longHelp(text string) (out blocks) {
	for paragraph := range strings.SplitSeq(strings.ReplaceAll(text, "\t", "  "), "\n\n") {
		explanation, example, hasExample := strings.Cut("\n"+paragraph, "\n  ")
		out.add(prose(oneLine(explanation)))
		if hasExample {
			out.add(codeBlock(strings.TrimRight(strings.ReplaceAll(example, "\n  ", "\n"), "\n")))
		}
	}
	return out
}

// FlagsOf returns the flags of the command with these words, or the global flags.
func (g *generator) FlagsOf(words ...string) string {
	command := g.commands
	for _, word := range words {
		command = command.Children[slices.IndexFunc(command.Children, func(c *kong.Node) bool { return c.Name == word })]
	}
	return g.flags(command)
}

func (g *generator) flags(command *kong.Node) string {
	tables := newGroupedTables("Flag", "Description")
	for _, flag := range command.Flags {
		if flag.Hidden {
			continue
		}

		title := ""
		if flag.Group != nil {
			title = "**" + groupTitle(flag.Group) + "**"
		}
		description := g.describeValue(fullName(command), flag.Value)
		if len(flag.Envs) > 0 {
			description += " Variable: " + codeList(flag.Envs) + "."
		}
		tables.add(title, flagSyntax(flag), description)
	}
	return tables.String()
}

func flagSyntax(flag *kong.Flag) string {
	name := "--" + flag.Name
	if flag.Tag.Negatable != "" {
		name = "--[no-]" + flag.Name
	}
	if flag.Short != 0 {
		name = "-" + string(flag.Short) + ", " + name
	}
	if flag.IsBool() || flag.IsCounter() {
		return code(name)
	}
	return code(name) + " " + code(flag.FormatPlaceHolder())
}

func (g *generator) describeValue(command string, value *kong.Value) string {
	description := g.describe(command+" "+value.ShortSummary(), value.Help)
	if value.Default != "" && !strings.Contains(value.Help, "default") {
		description += " Default: " + code(value.Default) + "."
	}
	return description
}

func groupTitle(group *kong.Group) string { return strings.TrimSuffix(group.Title, ":") }
