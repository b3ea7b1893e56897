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

	health := file.Config.Healthcheck
	if len(health.Argv) == 0 {
		return Health{}, nil
	}

	// The first word is the kind of the check, as in a Dockerfile.
	kind := health.Argv[0]
	command := health.Argv[1:]
	switch kind {
	case "NONE":
		return Health{}, nil
	case "CMD":
		health.Argv = command
	case "CMD-SHELL":
		shell := file.Config.Shell
		if len(shell) == 0 {
			shell = []string{"/bin/sh", "-c"}
		}
		health.Argv = append(shell, command...)
	default:
		return Health{}, fmt.Errorf("the kind %.20q is unknown", kind)
	}
	return health, nil
}
