// Package spec_test checks the models in this directory with Spin. leases.pml explains how to read them.
package spec_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/testtier"
)

var models = []string{"leases.pml", "copies.pml"}

func TestModelsKeepTheirProperties(t *testing.T) {
	for _, model := range models {
		t.Run(model, func(t *testing.T) {
			wantNoViolation(t, search(t, model, "-O1"))
		})
	}
}

// A third leader can inherit a fence from the first, and a longer kill time can overlap more steps.
func TestLeaseModelHoldsWithLargerBounds(t *testing.T) {
	testtier.SkipUnlessSlow(t)

	for _, bounds := range []string{"-DTERMS=3", "-DLEASE=3 -DKILL=2"} {
		t.Run(bounds, func(t *testing.T) {
			wantNoViolation(t, search(t, "leases.pml", "-O2", strings.Fields(bounds)...))
		})
	}
}

// Without -DREACH, the only assertions that can fail are the properties.
func TestModelsNeedEachRule(t *testing.T) {
	testtier.SkipUnlessSlow(t)

	for _, model := range models {
		for _, rule := range listNames(t, model, "rules") {
			t.Run(model+"/"+rule, func(t *testing.T) {
				wantViolation(t, search(t, model, "-O0", "-DWITHOUT="+rule))
			})
		}
	}
}

// The properties hold with all rules, so the only assertion that can fail is that of the goal.
func TestModelsReachEachGoal(t *testing.T) {
	testtier.SkipUnlessSlow(t)

	for _, model := range models {
		for _, goal := range listNames(t, model, "goals") {
			t.Run(model+"/"+goal, func(t *testing.T) {
				wantViolation(t, search(t, model, "-O0", "-DREACH="+goal))
			})
		}
	}
}

// search generates the verifier of a model, compiles it with the given optimization, runs it, and returns its report.
func search(t *testing.T, model, optimization string, defines ...string) string {
	t.Helper()
	testtier.SkipIfQuick(t, "Spin")
	for _, program := range []string{"spin", "gcc"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("%s is not installed: run scripts/setup --images", program)
		}
	}

	// Spin writes its files to the current directory.
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, model), readModel(t, model), 0o600); err != nil {
		t.Fatal(err)
	}

	run(t, dir, "spin", append(defines, "-a", model)...)
	run(t, dir, "gcc", optimization, "-w", "-DSAFETY", "-DCOLLAPSE", "-DMEMLIM=2048", "-o", "pan", "pan.c")

	// -E accepts a process that waits permanently, -n omits the list of unreached lines, and -m is the greatest depth.
	return run(t, dir, "./pan", "-E", "-n", "-m1000000")
}

// wantNoViolation requires that the search has visited each state, and has found no error.
func wantNoViolation(t *testing.T, report string) {
	t.Helper()
	if !strings.Contains(report, "errors: 0\n") {
		t.Fatalf("Spin has found a counterexample:\n%s", report)
	}

	// The verifier also reports "errors: 0" if it has reached a limit.
	limit := regexp.MustCompile(`Search not completed|depth too small|out of memory|MEMLIM bound`)
	if limit.MatchString(report) || !strings.Contains(report, "Full statespace search") {
		t.Fatalf("the search was not exhaustive:\n%s", report)
	}
	t.Log(regexp.MustCompile(`\S+ states, stored`).FindString(report))
}

// wantViolation requires that an assertion of the model has failed. Spin reports a bad array index in the same words.
func wantViolation(t *testing.T, report string) {
	t.Helper()
	if !strings.Contains(report, "assertion violated") || strings.Contains(report, "invalid array index") {
		t.Fatalf("no assertion of the model has failed:\n%s", report)
	}
}

// listNames returns the names that a model declares as "mtype:kind = { ... }", one on each line.
func listNames(t *testing.T, model, kind string) []string {
	t.Helper()
	declaration := regexp.MustCompile(`mtype:` + kind + ` = \{[^}]*\}`).Find(readModel(t, model))

	var names []string
	for _, match := range regexp.MustCompile(`(?m)^ +(\w+)`).FindAllSubmatch(declaration, -1) {
		names = append(names, string(match[1]))
	}
	if len(names) == 0 {
		t.Fatalf("%s declares no %s", model, kind)
	}
	return names
}

func readModel(t *testing.T, model string) []byte {
	t.Helper()
	text, err := os.ReadFile(model)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func run(t *testing.T, dir, program string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir = dir
	output, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, output)
	}
	return string(output)
}
