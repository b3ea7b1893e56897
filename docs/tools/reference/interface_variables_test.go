package main

// This file lists the environment variables that Blixard reads, and those that it sets for the programs of users.

import (
	"go/scanner"
	"go/token"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli"
)

const factRead = "is read"

// readerDirs has the code that runs in the environment of a user or of a node.
var readerDirs = []string{"cmd/blixard/cli", "cmd/blixard/daemon", "cmd/blixard/local", "nixflake", "rpc", "vmm"}

// setterFiles has the files that build the environment of a user's program. A file may move, but its fact is stored.
var setterFiles = map[string]string{
	"vmm/driver/process/process.go":  "is set for a process VM",
	"vmm/driver/microvm/microvm.go":  "is set for a runner",
	"vmm/guest/agent/command.go":     "is set in a guest",
	"vmm/guest/container/sandbox.go": "is set in a guest",
}

var (
	// variablePattern matches the literals "NAME", "NAME=" and "NAME=VALUE".
	variablePattern = regexp.MustCompile(`^"([A-Z]\w*[A-Z]|[a-z]+_proxy)("$|=)`)
	// familyPattern tells variables from other words in capitals, such as capabilities and the heads of columns.
	familyPattern = regexp.MustCompile(`^(AWS|BLIXARD|COMPOSE|RESTIC|SSL)_|_(PROXY|proxy)$`)
	lookupPattern = regexp.MustCompile(`os\.(?:Getenv|LookupEnv)\("(\w+)"`)
)

// listVariables finds a variable without a flag by its name in a string, because many reach os.Getenv only through a
// constant or a list.
func listVariables(t *testing.T) names {
	variables := names{}
	for _, command := range allCommands(cli.Grammar().Node) {
		for _, flag := range command.Flags {
			for _, variable := range flag.Envs {
				variables.add(variable, factRead)
			}
		}
	}

	for _, dir := range readerDirs {
		for file, source := range readProductSource(t, dir) {
			addVariablesOfFile(variables, path.Join(dir, file), source)
		}
	}
	return variables
}

func addVariablesOfFile(variables names, file string, source []byte) {
	for _, match := range lookupPattern.FindAllSubmatch(source, -1) {
		variables.add(string(match[1]), factRead)
	}

	for _, literal := range stringLiterals(source) {
		match := variablePattern.FindStringSubmatch(literal)
		if match == nil {
			continue
		}

		name := match[1]
		isAssignment := match[2] == "="
		if fact := setterFiles[file]; fact != "" {
			variables.add(name, fact)
		} else if !isAssignment && familyPattern.MatchString(name) {
			variables.add(name, factRead)
		}
	}
}

func stringLiterals(source []byte) (literals []string) {
	var tokens scanner.Scanner
	tokens.Init(token.NewFileSet().AddFile("", -1, len(source)), source, nil, 0)
	for {
		switch _, kind, text := tokens.Scan(); kind {
		case token.EOF:
			return literals
		case token.STRING:
			literals = append(literals, text)
		}
	}
}

// dropInternalVariables leaves out the variables that Blixard only reads, and that no page for users names.
func dropInternalVariables(t *testing.T, variables names) {
	var manual []string
	for file, page := range readTree(t, "docs", ".md") {
		if !strings.HasPrefix(file, "dev/") && !strings.HasPrefix(file, "reference/api") {
			manual = append(manual, regexp.MustCompile(`\w+`).FindAllString(string(page), -1)...)
		}
	}

	for name, facts := range variables {
		if !slices.Contains(manual, name) {
			variables[name] = slices.DeleteFunc(facts, func(fact string) bool { return fact == factRead })
		}
	}
	maps.DeleteFunc(variables, func(_ string, facts []string) bool { return len(facts) == 0 })
}

// testSupportPattern matches the files of tests, and those of packages such as rpctest and testtier.
var testSupportPattern = regexp.MustCompile(`_test\.go$|(^|/)(test\w*|\w+test)/`)

// readProductSource returns the Go files below a directory, without those that only tests use.
func readProductSource(t *testing.T, dir string) map[string][]byte {
	t.Helper()
	files := readTree(t, dir, ".go")
	maps.DeleteFunc(files, func(name string, _ []byte) bool { return testSupportPattern.MatchString(name) })
	return files
}
