package project

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/testtier"
)

// numbered repeats a text with @ as a number from 1 to count, and with ^ as the number before.
func numbered(count int, text string) string {
	var all strings.Builder
	for i := 1; i <= count; i++ {
		all.WriteString(strings.NewReplacer("@", fmt.Sprint(i), "^", fmt.Sprint(i-1)).Replace(text))
	}
	return all.String()
}

// loadFiles loads the compose file or the spec file among some files.
func loadFiles(t *testing.T, files map[string]string) error {
	dir := t.TempDir() + "/shop"
	checkOut(t, dir, files)
	composeFiles, specFiles := Find(dir)
	_, err := Load(t.Context(), Options{Files: append(composeFiles, specFiles...)})
	return err
}

const (
	cpuSeconds = 90

	firstService = "services:\n  s0: {image: a}\n"
	openService  = "services:\n  s0:\n    image: a\n"
)

func TestLargeProjectLoadsUnderCaps(t *testing.T) {
	type files = map[string]string
	for name, files := range map[string]files{
		"dependencies": {"compose.yaml": firstService + "  t0: {image: a}\n" +
			numbered(150, "  s@: {image: a, depends_on: [s^, t^]}\n  t@: {image: a, depends_on: [s^, t^]}\n")},
		"variables": {
			".env":         "HOST=db\n" + numbered(1000, "V@=postgres://${HOST:-localhost}/@\n"),
			"compose.yaml": firstService + numbered(100, "  s@: {image: a, env_file: .env, command: [\"${V@}\"]}\n"),
		},
		"aliases": {"compose.yaml": "x-env: &env\n" + numbered(200, "  V@: value\n") + firstService + numbered(100, "  s@: {image: a, environment: *env}\n")},
		"extends": {"base.yaml": openService + "    environment:\n" + numbered(200, "      V@: value\n"),
			"compose.yaml": firstService + numbered(100, "  s@: {extends: {file: base.yaml, service: s0}}\n")},
		"ports":                    {"compose.yaml": openService + "    ports: [10000-20000:10000-20000/udp]\n"},
		"configs":                  {"a": strings.Repeat("x", 1<<20), "compose.yaml": "configs: {a: {file: a}}\n" + firstService + numbered(900, "  s@: {image: a, configs: [a]}\n")},
		"most ports":               {"compose.yaml": openService + "    ports: [10000-65535:10000-65535]\n"},
		"most services":            {"compose.yaml": firstService + numbered(4999, "  s@: {image: a}\n")},
		"most documents":           {"blixard.yaml": numbered(20_000, "---\nname: s@\nimage: a\n")},
		"defaults in a Dockerfile": {"compose.yaml": openService + "    build: .\n", "Dockerfile": "ARG B=" + strings.Repeat("${A:-x}", 500_000)},
		"secrets":                  {"a": strings.Repeat("x", 100<<10), "blixard.yaml": "name: s\nimage: a\n" + numbered(600, "---\n{kind: secret, name: s@, file: a}\n")},
		"spec files":               {"blixard.yaml": numbered(300, "---\nname: s@\nimage: a\n")},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "dependencies" {
				testtier.SkipUnlessSlow(t)
			}
			if !testtier.RunsUnderCaps(t, cpuSeconds) {
				return
			}
			if err := loadFiles(t, files); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestExcessiveProjectIsRefusedUnderCaps(t *testing.T) {
	type files = map[string]string
	megabyte := strings.Repeat("x", 1<<20)
	growingVariables := "A0=xxxxxxxxxx\n" + numbered(10, "A@="+strings.Repeat("${A^}", 10)+"\n")
	growingAliases := "x-0: &a0 [x]\n" + numbered(10, "x-@: &a@ ["+strings.Repeat("*a^,", 10)+"]\n")
	manyValues := "    command: [" + strings.Repeat("a,", 50_000) + "]\n"
	const tooLarge = "expands to more than"
	const tooManyValues = "the file has too many values"
	const tooManyReads = "reads more than"

	for name, c := range map[string]struct {
		files files
		want  string
	}{
		"large file":                    {files{"compose.yaml": strings.Repeat(megabyte, 5)}, "larger than the limit"},
		"growing .env":                  {files{".env": growingVariables, "compose.yaml": firstService}, tooLarge},
		"growing env_file":              {files{"a.env": growingVariables, "compose.yaml": openService + "    env_file: a.env\n"}, tooLarge},
		"growing label_file":            {files{"a.env": growingVariables, "compose.yaml": openService + "    label_file: a.env\n"}, tooLarge},
		"repeated variable":             {files{".env": "A=" + megabyte, "compose.yaml": openService + "    user: " + strings.Repeat("$A", 10_000)}, tooLarge},
		"variable in the name":          {files{".env": "A=" + megabyte, "compose.yaml": firstService + "name: " + strings.Repeat("$A", 10_000)}, "the name of the project"},
		"inherited variable":            {files{".env": "A=" + megabyte, "compose.yaml": firstService + numbered(900, "  s@: {image: a, environment: [A]}\n")}, tooLarge},
		"defaults in one value":         {files{"compose.yaml": openService + "    user: " + strings.Repeat("${A:-x}", 100_000)}, tooLarge},
		"defaults in one line":          {files{".env": "B=" + strings.Repeat("${A:-x}", 100_000), "compose.yaml": firstService}, tooLarge},
		"repeated env_file":             {files{"a.env": numbered(100_000, "V@=x\n"), "compose.yaml": firstService + numbered(900, "  s@: {image: a, env_file: a.env}\n")}, tooLarge},
		"growing aliases":               {files{"compose.yaml": growingAliases + firstService}, tooLarge},
		"repeated long alias":           {files{"compose.yaml": "x-a: &a " + megabyte + "\n" + openService + "    command: [" + strings.Repeat("*a,", 10_000) + "]"}, tooLarge},
		"repeated extends":              {files{"compose.yaml": openService + manyValues + numbered(900, "  s@: {extends: s0}\n")}, tooLarge},
		"chain of extends":              {files{"compose.yaml": firstService + numbered(900, "  s@: {extends: s^, dns: ["+strings.Repeat("a,", 50)+"]}\n")}, tooLarge},
		"repeated base":                 {files{"base.yaml": openService + manyValues, "compose.yaml": firstService + numbered(900, "  s@: {extends: {file: base.yaml, service: s0}}\n")}, tooLarge},
		"repeated include":              {files{"base.yaml": openService + manyValues, "compose.yaml": "include: [" + strings.Repeat("base.yaml,", 90) + "]"}, tooLarge},
		"cycle of includes":             {files{"compose.yaml": "include: [compose.yaml, compose.yaml]"}, "include each other"},
		"ranges of ports":               {files{"compose.yaml": openService + "    ports:\n" + numbered(200, "      - 10.0.0.@:1-65535:1-65535\n")}, tooLarge},
		"many values":                   {files{"compose.yaml": openService + "    command: [" + strings.Repeat("a,", 400_000) + "]"}, tooLarge},
		"two million values":            {files{"compose.yaml": openService + "    command: [" + strings.Repeat("a,", 2_000_000) + "]"}, tooManyValues},
		"a million keys":                {files{"compose.yaml": "x-a: {" + strings.Repeat("a,", 499_000) + "}"}, "more than 5000 keys"},
		"values in an include":          {files{"a.yaml": strings.Repeat("- a\n", 1_000_000), "compose.yaml": "include: [a.yaml]"}, tooManyValues},
		"two million in a spec file":    {files{"blixard.yaml": "x-a: [" + strings.Repeat("a,", 2_000_000) + "]"}, tooManyValues},
		"a million keys in a spec file": {files{"blixard.yaml": "labels: {" + strings.Repeat("a,", 499_000) + "}"}, "labels"},
		"repeated secret":               {files{"a": megabyte, "blixard.yaml": numbered(5000, "---\n{kind: secret, name: s@, file: a}\n")}, tooManyReads},
		"many services":                 {files{"compose.yaml": firstService + numbered(20_000, "  s@: {image: a}\n")}, "more than 5000 keys"},
		"many variables":                {files{"compose.yaml": openService + "    environment:\n" + numbered(40_000, "      V@: x\n")}, "more than 5000 keys"},
		"many mistakes":                 {files{"compose.yaml": openService + "    dns:\n" + numbered(20_000, "      - wrong@\n")}, "dns"},
		"deep nesting":                  {files{"compose.yaml": "x-a: " + strings.Repeat("[", 400_000)}, "depth"},
		"long cycle":                    {files{"compose.yaml": "services:\n  s0: {image: a, depends_on: [s900]}\n" + numbered(900, "  s@: {image: a, depends_on: [s^]}\n")}, "cycle"},
		"large Dockerfile":              {files{"compose.yaml": openService + "    build: .\n    pull_policy: build\n", "Dockerfile": strings.Repeat(megabyte, 5)}, "larger than the limit"},
		"aliases of a spec file":        {files{"blixard.yaml": growingAliases}, "aliases copy more than"},
		"values of a spec file":         {files{"blixard.yaml": "name: a\nimage:\n  reference: a\n  args: [" + strings.Repeat("a,", 400_000) + "]"}, "too many"},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "growing .env" && name != "two million values" {
				testtier.SkipUnlessSlow(t)
			}
			if !testtier.RunsUnderCaps(t, cpuSeconds) {
				return
			}
			if err := loadFiles(t, c.files); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %.300v, want %q", err, c.want)
			}
		})
	}
}
