package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/sim"
)

func TestPageOfTranscriptNamesItsFile(t *testing.T) {
	dir := t.TempDir()
	transcriptPath := filepath.Join(dir, "recorded-run.txt")
	pagePath := filepath.Join(dir, "page.html")
	cfg := sim.Swarm(1)
	cfg.UntilEvent = 100
	transcript, _ := sim.Record(cfg)
	if err := os.WriteFile(transcriptPath, []byte(transcript.String()), 0o644); err != nil {
		t.Fatal(err)
	}

	if code := showCommand([]string{transcriptPath, "-until=100", "-o", pagePath}); code != exitOK {
		t.Fatalf("exit code %d", code)
	}

	page, err := os.ReadFile(pagePath)
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(page), "recorded-run.txt") {
		t.Error("the page does not name the transcript in the command that repeats the run")
	}
}
