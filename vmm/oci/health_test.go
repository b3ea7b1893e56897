package oci

import (
	"fmt"
	"testing"
)

func TestHealthCheckOfImage(t *testing.T) {
	for config, want := range map[string]string{
		``: "{[] 0 0 0 0 0} <nil>",
		`"Healthcheck": {"Test": ["NONE"], "Retries": 2}`: "{[] 0 0 0 0 0} <nil>",
		`"Healthcheck": {"Test": ["CMD", "a", "b"], "Interval": 1, "Timeout": 2, "StartPeriod": 3, "StartInterval": 4, "Retries": 5}`: "{[a b] 1 2 3 4 5} <nil>",
		`"Healthcheck": {"Test": ["CMD-SHELL", "a"]}`:                           "{[/bin/sh -c a] 0 0 0 0 0} <nil>",
		`"Healthcheck": {"Test": ["CMD-SHELL", "a"]}, "Shell": ["bash", "-ec"]`: "{[bash -ec a] 0 0 0 0 0} <nil>",
		`"Healthcheck": {"Test": ["a"]}`:                                        `{[] 0 0 0 0 0} the kind "a" is unknown`,
	} {
		if got := fmt.Sprint(readHealth([]byte(`{"config": {` + config + `}}`))); got != want {
			t.Errorf("%s: got %s, want %s", config, got, want)
		}
	}
}
