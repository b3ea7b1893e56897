package oci

import (
	"encoding/json"
	"fmt"
)

// Health is the HEALTHCHECK of an image. A zero field has its default.
type Health struct {
	Argv                                          []string `json:"Test"` // empty: the image has no check
	Interval, Timeout, StartPeriod, StartInterval int64    // nanoseconds
	Retries                                       int
}

// readHealth reads the health check in the configuration of an image. The type of go-containerregistry lacks StartInterval.
func readHealth(config []byte) (Health, error) {
	var file struct {
		Config struct {
			Healthcheck Health
			Shell       []string
		}
	}
	if err := json.Unmarshal(config, &file); err != nil {
		return Health{}, err
	}

	h := file.Config.Healthcheck
	shell := file.Config.Shell
	if len(shell) == 0 {
		shell = []string{"/bin/sh", "-c"}
	}
	switch {
	case len(h.Argv) == 0 || h.Argv[0] == "NONE":
		return Health{}, nil
	case h.Argv[0] == "CMD":
		h.Argv = h.Argv[1:]
	case h.Argv[0] == "CMD-SHELL":
		h.Argv = append(shell, h.Argv[1:]...)
	default:
		return Health{}, fmt.Errorf("the kind %.20q is unknown", h.Argv[0])
	}
	return h, nil
}
