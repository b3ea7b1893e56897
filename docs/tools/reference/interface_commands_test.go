package main

// This file lists the interface of the command line: commands, flags and exit codes.

import (
	"encoding"
	"fmt"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/cli"
	"github.com/blixard/blixard/cmd/blixard/cli/composecmd"
)

// allCommands returns a command and all below it, also the hidden ones.
func allCommands(command *kong.Node) []*kong.Node {
	all := []*kong.Node{command}
	for _, child := range command.Children {
		all = append(all, allCommands(child)...)
	}
	return all
}

// listCommands names an argument by its position, because no script contains the argument's own name.
func listCommands(*testing.T) names {
	commands := names{}
	for _, command := range allCommands(cli.Grammar().Node) {
		name := fullName(command)
		commands.add(name, factsOfCommand(command)...)
		for _, alias := range command.Aliases {
			commands.add(fullName(command.Parent)+" "+alias, factAlias, prefixMeans+command.Name)
		}
		for i, argument := range command.Positional {
			commands.add(fmt.Sprintf("%s ARG%d", name, i+1), factsOfValue(argument)...)
		}
	}
	return commands
}

func factsOfCommand(command *kong.Node) (facts []string) {
	if command.DefaultCmd != nil {
		facts = append(facts, "defaults to "+command.DefaultCmd.Name)
	}
	if !command.Leaf() {
		return facts
	}

	if command.Tag.Has("names") {
		facts = append(facts, "prints names")
	}
	if _, runsProgram := command.Target.Addr().Interface().(interface{ RunsProgram() }); runsProgram {
		facts = append(facts, "exits as its program")
	}
	if command.Tag.Has("docker") {
		return append(facts, "has Docker's exit codes")
	}
	return append(facts, "has Blixard's exit codes")
}

// choicesPattern matches the placeholder of a flag whose command checks the words itself, such as auto|yes|no.
var choicesPattern = regexp.MustCompile(`^[a-z-]+(\|[a-z-]+)+$`)

func listFlags(t *testing.T) names {
	flags := names{}
	for _, command := range allCommands(cli.Grammar().Node) {
		for _, flag := range command.Flags {
			addFlag(flags, fullName(command), flag)
		}
	}

	for _, format := range mustListConstants(t, "cmd/blixard/cli/output", "Format") {
		flags.add("blixard --output", "accepts "+format.value)
	}
	// The short flags of compose itself are replaced before kong parses the command line.
	for letter := 'a'; letter <= 'z'; letter++ {
		short := "-" + string(letter)
		if long := composecmd.SpellOutFlags([]string{"compose", short})[1]; long != short {
			flags.add("blixard compose "+short, factAlias, prefixMeans+long)
		}
	}
	return flags
}

func addFlag(flags names, command string, flag *kong.Flag) {
	long := "--" + flag.Name
	flags.add(command+" "+long, factsOfValue(flag.Value)...)
	if choicesPattern.MatchString(flag.PlaceHolder) {
		for word := range strings.SplitSeq(flag.PlaceHolder, "|") {
			flags.add(command+" "+long, "accepts "+word)
		}
	}

	for _, variable := range flag.Envs {
		flags.add(command+" "+long, prefixReads+variable)
	}

	if flag.Short != 0 {
		flags.add(command+" -"+string(flag.Short), factAlias, prefixMeans+long)
	}
	for _, alias := range flag.Aliases {
		flags.add(command+" --"+alias, factAlias, prefixMeans+long)
	}
	if flag.Tag.Negatable != "" {
		flags.add(command+" --no-"+flag.Name, "takes no value")
	}
}

// factsOfValue describes how a flag or an argument is written.
func factsOfValue(value *kong.Value) (facts []string) {
	if value.Required {
		facts = append(facts, factRequired)
	}
	if value.PassthroughMode != kong.PassThroughModeNone {
		facts = append(facts, "ends the flags")
	}

	item := value.Target.Type()
	prefix := ""
	if value.IsCumulative() {
		item = item.Elem()
		separator := value.Tag.Sep
		if value.IsMap() {
			prefix = "KEY="
			separator = value.Tag.MapSep
		}
		facts = append(facts, "repeats")
		if value.Flag != nil {
			facts = append(facts, describeSeparator(separator))
		}
	}

	if item.Kind() == reflect.Pointer {
		item = item.Elem()
	}

	switch {
	case value.IsBool() || value.IsCounter():
		return append(facts, "takes no value")
	case parsesItself(item):
		return append(facts, acceptedSamples(value, item)...)
	case value.Enum == "":
		return append(facts, "takes "+prefix+syntaxOf(item))
	}
	for _, word := range value.EnumSlice() {
		if word != "" {
			facts = append(facts, "accepts "+word)
		}
	}
	return append(facts, "takes a choice")
}

func describeSeparator(separator rune) string {
	const none = -1
	if separator == none {
		return "is not split"
	}
	return fmt.Sprintf("is split at %q", separator)
}

// syntaxOf names the text that kong accepts for a Go type.
func syntaxOf(typ reflect.Type) string {
	switch zero := reflect.Zero(typ); {
	case typ == reflect.TypeFor[time.Duration]():
		return "duration"
	case zero.CanInt() || zero.CanUint():
		return "integer"
	case zero.CanFloat():
		return "number"
	}
	return typ.Kind().String()
}

func parsesItself(typ reflect.Type) bool {
	pointer := reflect.PointerTo(typ)
	return pointer.Implements(reflect.TypeFor[encoding.TextUnmarshaler]()) || pointer.Implements(reflect.TypeFor[kong.MapperValue]())
}

// acceptedSamples describes a type that parses itself by what it accepts, so that the type may get another name.
func acceptedSamples(value *kong.Value, typ reflect.Type) (facts []string) {
	mapper := kong.NewRegistry().RegisterDefaults().ForType(typ)
	for _, sample := range []string{"-1", "0", "64", "1073741824", "10s", "512m", "1.5g", "2GiB", "256m-4g"} {
		context := &kong.DecodeContext{Value: value, Scan: kong.ScanAsType(kong.FlagValueToken, sample)}
		if mapper.Decode(context, reflect.New(typ).Elem()) == nil {
			facts = append(facts, "accepts "+sample)
		}
	}
	return facts
}

// listExitCodes keeps the name of each constant, because two codes could otherwise exchange their meanings.
func listExitCodes(t *testing.T) names {
	codes := names{}
	for _, c := range mustListConstants(t, "cmd/blixard/failure", "") {
		if strings.HasPrefix(c.name, "Exit") && c.name != "ExitCodes" {
			codes.add("exit "+c.value, "is "+c.name)
		}
	}
	return codes
}

func mustListConstants(t *testing.T, dir, typeName string) []constant {
	t.Helper()
	constants, err := (&generator{root: root}).constants(dir, typeName)
	if err != nil {
		t.Fatal(err)
	}
	return constants
}
