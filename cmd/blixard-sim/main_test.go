package main

import (
	"flag"
	"slices"
	"testing"
)

func TestFlagsMayFollowTheTranscript(t *testing.T) {
	f := flag.NewFlagSet("show", flag.ContinueOnError)
	events := f.Bool("events", false, "")
	out := f.String("o", "", "")
	files, err := parseFlags(f, []string{"-events", "story.txt", "-o", "page.html"})
	if err != nil || !slices.Equal(files, []string{"story.txt"}) || !*events || *out != "page.html" {
		t.Errorf("files = %q (%v), -events = %t, -o = %q", files, err, *events, *out)
	}
}
