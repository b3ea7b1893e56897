package main

import (
	"flag"
	"slices"
	"testing"
)

func TestFlagsMayFollowTheTranscript(t *testing.T) {
	f := flag.NewFlagSet("show", flag.ContinueOnError)
	words, out := f.Bool("words", false, ""), f.String("o", "", "")
	files, err := parseFlags(f, []string{"-words", "story.txt", "-o", "page.html"})
	if err != nil || !slices.Equal(files, []string{"story.txt"}) || !*words || *out != "page.html" {
		t.Errorf("files = %q (%v), -words = %t, -o = %q", files, err, *words, *out)
	}
}
