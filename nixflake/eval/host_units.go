package eval

import (
	"context"
	"encoding/json"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// unitDefinition is an element of the result of modules/host-units.nix. A unit has one for each module that defines it.
type unitDefinition struct {
	Name     string
	Options  []unitOption
	IsBroken bool
}

type unitOption struct {
	Name string
	// Text is empty unless the option is a dependency or a command. readUnits adds the scripts among Derivations to it.
	Text         string
	Derivations  []string
	IsDependency bool
}

// readUnits returns the definitions of a host's units. After an error, the result may still have most of them.
func (e *evaluation) readUnits(ctx context.Context, host string) (units []unitDefinition, _ error) {
	q := question{Function: "hostUnits", Argument: map[string]any{"name": host}}
	if e.cache.get(q, &units) {
		return units, nil
	}

	subject := "the units of " + host
	return compute(ctx, e.session, subject, q, func() ([]unitDefinition, error) {
		r, err := askNix[[]unitDefinition](ctx, e.session, subject, q)
		if err != nil {
			return nil, err
		}
		err = e.addScripts(ctx, r.Value)
		if err == nil && r.IsSameSource {
			e.cache.put(q, r.Value)
		}
		return r.Value, err
	})
}

// addScripts appends the text of each script that a command names, such as the result of writeShellScript. Nothing is built.
func (e *evaluation) addScripts(ctx context.Context, units []unitDefinition) error {
	wanted := map[string]bool{}
	for _, unit := range units {
		for _, option := range unit.Options {
			for _, derivation := range option.Derivations {
				wanted[derivation] = true
			}
		}
	}
	if len(wanted) == 0 {
		return nil
	}

	var shown map[string]any
	args := append([]string{"derivation", "show", "--"}, slices.Sorted(maps.Keys(wanted))...)
	if err := e.nix.runJSON(ctx, e.nix.command("reading the scripts of the units", args...), &shown); err != nil {
		return err
	}
	// Nix 2.32 has dropped the store's directory from the keys, and 2.33 has moved them into this field.
	if inner, isNested := shown["derivations"].(map[string]any); isNested {
		shown = inner
	}
	scripts := map[string]string{}
	for name, derivation := range shown {
		scripts[path.Base(name)] = scriptIn(derivation)
	}

	for _, unit := range units {
		for i, option := range unit.Options {
			for _, derivation := range option.Derivations {
				unit.Options[i].Text += scripts[path.Base(derivation)]
			}
		}
	}
	return nil
}

// scriptIn returns the text that a derivation of nixpkgs's writers would write, after a newline, or "".
func scriptIn(derivation any) (script string) {
	fields, _ := derivation.(map[string]any)
	if encoded, isStructured := fields["__json"].(string); isStructured {
		_ = json.Unmarshal([]byte(encoded), &fields) // the derivation then has no text
	}
	for _, key := range []string{"text", "content"} {
		if text, isString := fields[key].(string); isString {
			script += "\n" + text
		}
	}
	if fields == nil {
		return ""
	}
	return script + scriptIn(fields["env"]) + scriptIn(fields["structuredAttrs"])
}

// unitsAround returns the host's settings for the units of a VM, and the other units that concern the VM.
func unitsAround(definitions []unitDefinition, instances []string) (settings, units []*blixardv1.HostUnit) {
	for _, unit := range definitions {
		if unit.Name == vmTarget { // its dependencies are the automatic start
			continue
		}

		isOfVM := isUnitOf(unit.Name, instances)
		for _, option := range unit.Options {
			// In an instance of a template, %i is the name of that instance.
			text := option.Text
			if _, instance, _ := strings.Cut(withoutType(unit.Name), "@"); instance != "" {
				text = strings.ReplaceAll(text, "%i", instance)
			}

			switch {
			case isOfVM && option.IsDependency:
				settings = addOption(settings, unit.Name, strings.TrimSpace(option.Name+" "+option.Text))
			case isOfVM:
				settings = addOption(settings, unit.Name, option.Name)
			case mentions(text, instances):
				units = addOption(units, unit.Name, option.Name)
			}
		}
	}

	for _, unit := range units {
		unit.Triggers = triggersOf(definitions, unit.Name)
	}
	return settings, units
}

// addOption adds an option to the unit with a name, and keeps the units and their options sorted.
func addOption(units []*blixardv1.HostUnit, name, option string) []*blixardv1.HostUnit {
	i, exists := slices.BinarySearchFunc(units, name, func(unit *blixardv1.HostUnit, name string) int { return strings.Compare(unit.Name, name) })
	if !exists {
		units = slices.Insert(units, i, &blixardv1.HostUnit{Name: name})
	}
	units[i].Options = slices.Compact(slices.Sorted(slices.Values(append(units[i].Options, option))))
	return units
}

func withoutType(unit string) string { return strings.TrimSuffix(unit, path.Ext(unit)) }

// triggersOf returns the timers, paths and sockets that start a service.
func triggersOf(definitions []unitDefinition, service string) (names []string) {
	for _, unit := range definitions {
		if !slices.Contains([]string{".timer", ".path", ".socket"}, path.Ext(unit.Name)) || len(unit.Options) == 0 {
			continue
		}

		started := withoutType(unit.Name) + ".service"
		for _, option := range unit.Options {
			if strings.HasSuffix(option.Name, "Config.Unit") || option.Name == "socketConfig.Service" {
				started = option.Text
			}
		}
		if started == service {
			names = append(names, unit.Name)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(names)))
}

// vmTarget starts the VMs of microvm.autostart.
const vmTarget = "microvms.target"

// templates matches the names of microvm.nix's templates, up to the instance.
const templates = `microvm(?:-(?:tap-interfaces|macvtap-interfaces|pci-devices|virtiofsd|set-booted))?@`

var (
	ownUnit = regexp.MustCompile(`^(?:` + templates + `|install-microvm-)(.*)$`)
	// The patterns for a text each have one group, with the words that may be the name of a VM.
	unitInText      = regexp.MustCompile(`(?:^|[^\w-])(?:` + templates + `|install-microvm-)([^\s;&|)<>,:]*)`)
	commandInText   = regexp.MustCompile(`(?:^|[\s/;&|("'])microvm[ \t]+(-[^\n;&|)]*)`)
	directoryInText = regexp.MustCompile(`/microvms/([\w.-]+)`)
)

// isUnitOf reports whether a unit is microvm@ or one of its helpers, as a template or for one of some instances.
func isUnitOf(unit string, instances []string) bool {
	match := ownUnit.FindStringSubmatch(withoutType(unit))
	return match != nil && (match[1] == "" || slices.Contains(instances, match[1]))
}

// mentions reports whether a dependency or a script names a unit of a VM, passes the VM to the command microvm, or uses its directory.
func mentions(text string, instances []string) bool {
	if strings.Contains(text, vmTarget) {
		return true
	}

	var words []string
	for _, pattern := range []*regexp.Regexp{unitInText, commandInText, directoryInText} {
		for _, match := range pattern.FindAllStringSubmatch(text, -1) {
			words = append(words, strings.Fields(match[1])...)
		}
	}
	return slices.ContainsFunc(words, func(word string) bool {
		return slices.ContainsFunc(instances, func(name string) bool { return mayStandFor(word, name) })
	})
}

var quotes = strings.NewReplacer(`"`, "", `'`, "")

// mayStandFor reports whether a word of a script is a name, or has a wildcard or a variable that may expand to the name.
func mayStandFor(word, name string) bool {
	word = strings.TrimSuffix(quotes.Replace(word), ".service")
	if i := strings.IndexAny(word, "$%`{"); i >= 0 {
		return strings.HasPrefix(name, word[:i])
	}
	return matchesGlob(word, name)
}

func matchesGlob(pattern, name string) bool {
	isMatch, _ := path.Match(pattern, name) // a malformed pattern matches nothing
	return isMatch
}
