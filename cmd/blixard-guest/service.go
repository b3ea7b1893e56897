//go:build linux && amd64

package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/pid1"
	"github.com/blixard/blixard/vmm/guest/reclaim"
)

const (
	// secretsReady is the file for which blixard-secrets.service waits: see nixflake/modules/core/boot-units.nix.
	secretsReady = "/run/blixard-secrets-ready"
	// savedSecrets outlasts /run/secrets, which the system may replace: see nixflake/modules/core/secrets.nix.
	savedSecrets = "/run/blixard-agent/secrets.json"
)

// runService serves the agent's port in a system with an init of its own.
func runService() {
	cmdline, _ := os.ReadFile("/proc/cmdline")
	params, _ := boot.Parse(string(cmdline)) // the system may use other forms of ip=
	go reclaim.Run()

	pid1.ServeAgent(&pid1.Console{File: os.Stderr}, params, &agent.Server{
		Defaults: agent.Command{Env: []string{"PATH=" + os.Getenv("PATH")}},
		Freezer:  pid1.FileSystems{},
		Secrets:  writeServiceSecrets,
		Restored: func(r agent.Restored) (time.Duration, error) {
			r.Name = "" // the system's configuration sets the host name
			return pid1.RefreshAfterRestore(r)
		},
	})
}

// writeServiceSecrets saves the secrets, writes their files, and then announces them to the system.
func writeServiceSecrets(list []agent.Secret) error {
	saved, err := json.Marshal(list)
	if err != nil {
		return err
	}
	if err := agent.EnsureInMemory(filepath.Dir(savedSecrets)); err != nil {
		return fmt.Errorf("save the secrets: %w", err)
	}

	// An activation of the system may read the file at any time, so it appears complete.
	part := savedSecrets + ".part"
	if err := os.WriteFile(part, saved, 0o600); err != nil {
		return fmt.Errorf("save the secrets: %w", err)
	}
	if err := os.Rename(part, savedSecrets); err != nil {
		return fmt.Errorf("save the secrets: %w", err)
	}

	if err := agent.WriteSecrets(list); err != nil {
		return err
	}
	return os.WriteFile(secretsReady, nil, 0o644)
}

// restoreServiceSecrets writes the files of the saved secrets again.
func restoreServiceSecrets() error {
	saved, err := os.ReadFile(savedSecrets)
	if err != nil {
		return err
	}

	var list []agent.Secret
	if json.Unmarshal(saved, &list) != nil {
		return fmt.Errorf("%s is damaged", savedSecrets) // the cause may quote a value
	}
	return agent.WriteSecrets(list)
}
