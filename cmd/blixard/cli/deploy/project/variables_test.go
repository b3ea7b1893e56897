package project

import (
	"strings"
	"testing"
)

func TestMistakeInFileOfVariablesIsNotQuoted(t *testing.T) {
	for name, line := range map[string]string{
		"an open quote":              `PASSWORD="hunter2`,
		"the second line of a key":   "KEY=-----BEGIN\nhunter2/+abc",
		"a dollar sign in the value": "PASSWORD=hunter2${",
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir() + "/shop"
			checkOut(t, dir, map[string]string{"compose.yaml": "services: {db: {image: a}}", ".env": line + "\n"})
			files, _ := Find(dir)

			_, err := Load(t.Context(), Options{Files: files})
			if err == nil || !strings.Contains(err.Error(), ".env") || strings.Contains(err.Error(), "hunter2") {
				t.Errorf("got %v", err)
			}
		})
	}
}
