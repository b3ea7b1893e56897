package version

import (
	"os"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"testing"
)

// These files can't read VERSION, so they repeat the number.
func TestOtherFilesHaveTheSameNumber(t *testing.T) {
	patternByFile := map[string]string{
		"CHANGELOG.md":                            `\n## (\S+)`,
		"rpc/client/python/pyproject.toml":        `\nversion = "(.*)"`,
		"rpc/client/typescript/package.json":      `"version": "(.*)"`,
		"rpc/client/typescript/package-lock.json": `"version": "(.*)"`,
	}
	for file, pattern := range patternByFile {
		text, err := os.ReadFile(filepath.Join("../../..", file))
		if err != nil {
			t.Fatal(err)
		}

		first := regexp.MustCompile(pattern).FindStringSubmatch(string(text))
		if first == nil {
			t.Errorf("%s has no version", file)
		} else if first[1] != Number() {
			t.Errorf("%s has the version %s, but VERSION has %s", file, first[1], Number())
		}
	}
}

func TestRecordedCommit(t *testing.T) {
	const hash = "0123456789abcdef0123456789abcdef01234567"
	cases := []struct{ name, revision, modified, want string }{
		{"a clean clone", hash, "false", "0123456789ab"},
		{"uncommitted changes", hash, "true", "0123456789ab-dirty"},
		{"a repository without commits", "", "true", ""},
	}
	for _, c := range cases {
		settings := []debug.BuildSetting{{Key: "vcs.revision", Value: c.revision}, {Key: "vcs.modified", Value: c.modified}}
		if got := recordedCommit(settings); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}
