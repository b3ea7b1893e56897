package daemon

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"testing"
)

func TestDefaultListen(t *testing.T) {
	for _, c := range []struct{ listen, advertise, want string }{
		{"", "", NoPort},
		{"", "n1.example.org:8000", ":8000"},
		{"10.0.0.4:1", "n1.example.org:8000", "10.0.0.4:1"},
	} {
		cfg := Config{Name: "n", DataDir: t.TempDir(), Listen: c.listen, Advertise: c.advertise}
		if err := errors.Join(cfg.Defaults(), cfg.Validate()); err != nil || cfg.Listen != c.want {
			t.Errorf("%+v: listen = %q (%v)", c, cfg.Listen, err)
		}
	}
}

func TestRunDirWithVMsIsFoundInAnotherEnvironment(t *testing.T) {
	d := &daemon{cfg: &Config{DataDir: t.TempDir(), RunDir: t.TempDir()}}
	d.recordRunDir()
	for _, inUse := range []bool{false, true} {
		cfg := Config{Name: "n", DataDir: d.cfg.DataDir}
		if err := cfg.Defaults(); err != nil || (cfg.RunDir == d.cfg.RunDir) != inUse {
			t.Errorf("with VMs: %t: the run directory is %s (%v)", inUse, cfg.RunDir, err)
		}
		if err := os.MkdirAll(filepath.Join(d.cfg.RunDir, "host", "v", "vm"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
}

func TestPackagedConfigHasAllSettings(t *testing.T) {
	text, err := os.ReadFile("../packaging/blixard.toml")
	var cfg Config
	if err := errors.Join(err, ParseConfig(regexp.MustCompile(`(?m)^#([\w"])`).ReplaceAll(text, []byte("$1")), &cfg)); err != nil {
		t.Fatal(err)
	}
	var check func(v reflect.Value)
	check = func(v reflect.Value) {
		for field, value := range v.Fields() {
			if key := field.Tag.Get("toml"); value.Kind() == reflect.Struct {
				check(value)
			} else if key != "-" && value.IsZero() {
				t.Errorf("packaging/blixard.toml lacks %s", key)
			}
		}
	}
	check(reflect.ValueOf(cfg))
}
