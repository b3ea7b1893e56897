package project

import (
	"fmt"
	"slices"
	"testing"

	"golang.org/x/tools/txtar"
)

func TestProjectListsTheFilesThatDefineIt(t *testing.T) {
	dir := writeProject(t, txtar.Parse([]byte(`
-- compose.yaml --
include: [cache/compose.yaml]
services:
  web:
    extends: {file: base.yaml, service: base}
    env_file: web.env
    secrets: [password]
secrets:
  password: {file: password}
-- compose.override.yaml --
services:
  web: {image: "web:${TAG}"}
-- base.yaml --
services:
  base: {image: base}
-- cache/compose.yaml --
services:
  cache: {image: cache}
-- .env --
TAG=2
-- web.env --
MODE=fast
-- password --
sesame
`)).Files)

	files, _ := Find(dir)
	loaded, err := Load(t.Context(), Options{Files: files, Name: "shop"})
	if err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, file := range loaded.Sources {
		got = append(got, fmt.Sprint(file.Path, " ", file.Main))
	}
	want := []string{".env false", "compose.yaml true", "compose.override.yaml true", "cache/compose.yaml false", "base.yaml false", "web.env false"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
