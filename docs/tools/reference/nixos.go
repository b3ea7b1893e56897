package main

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
)

// A nixOption is an item of a list in options.nix.
type nixOption struct {
	Name, Type, Description, Default, Example string

	Accepts    []string
	IsRequired bool
}

// evalNix evaluates an attribute of a Nix file in this directory, and decodes its value into result.
func (g *generator) evalNix(file, attribute string, result any) error {
	var messages strings.Builder
	cmd := exec.Command("scripts/nix", "--extra-experimental-features", "nix-command", "--store", "dummy://",
		"eval", "--json", "--file", "docs/tools/reference/"+file, attribute)
	cmd.Dir = g.root
	cmd.Stderr = &messages
	output, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("evaluating %s: %w\n%s", file, err, &messages)
	}

	if err := json.Unmarshal(output, result); err != nil {
		return fmt.Errorf("reading the value of %s: %w", file, err)
	}
	return nil
}

// NixOptions lists one of the sets of options in options.nix, which is evaluated with Nix.
func (g *generator) NixOptions(set string) (string, error) {
	var options []nixOption
	if err := g.evalNix("options.nix", set, &options); err != nil {
		return "", err
	}

	rows := newTable("Option", "Type", "Description")
	for _, option := range options {
		description := g.describe("the NixOS option "+option.Name, oneLine(option.Description))
		if option.Default != "" {
			description += "\nDefault: " + code(oneLine(option.Default))
		}
		if option.Example != "" {
			description += "\nExample: " + code(oneLine(option.Example))
		}
		rows.add(code(option.Name), textEscaper.Replace(option.Type), description)
	}
	return rows.String(), nil
}
