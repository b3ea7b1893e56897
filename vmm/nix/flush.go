package nix

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"regexp"

	"golang.org/x/sys/unix"
)

// firecrackerConfig matches the configuration file in the script of a Firecracker runner.
var firecrackerConfig = regexp.MustCompile(`--config-file'? '?(/[^ ']+)`)

// CheckFlushes returns an error if a runner tells Firecracker to drop the flushes of its guest. That is
// also Firecracker's default, which the host replaces when it starts the runner.
func CheckFlushes(runner string) error {
	script, err := readScript(runner)
	if err != nil {
		return err
	}
	match := firecrackerConfig.FindSubmatch(script)
	if match == nil {
		return nil
	}
	configPath := string(match[1])
	isInStore := filepath.Dir(configPath) == filepath.Dir(runner)
	if !isInStore {
		return nil
	}

	var config struct {
		Drives []struct {
			Path     string `json:"path_on_host"`
			ReadOnly bool   `json:"is_read_only"`
			Cache    string `json:"cache_type"`
		} `json:"drives"`
	}
	content, err := readSmallFile(configPath, unix.O_NOFOLLOW)
	if err != nil {
		return err
	}
	_ = json.Unmarshal(content, &config) // Firecracker reports an invalid file

	for _, d := range config.Drives {
		if !d.ReadOnly && d.Cache != "" && d.Cache != "Writeback" {
			return fmt.Errorf("a power cut would lose synced data of the volume %.200q, because Firecracker's cache_type is not Writeback: "+
				"remove that setting from microvm.firecracker.extraConfig.drives", d.Path)
		}
	}
	return nil
}
