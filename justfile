# What a developer does here; each recipe is a script, so that just is not needed.

# List the recipes
default:
    @just --list --unsorted

# Show Redis and its data survive the loss of its host (--stay leaves the cluster up)
demo *args:
    scripts/demo {{args}}

# Set up, and run the unit tests and three real guests (--quick: no guests; --all: a guest for each feature)
test *flags:
    scripts/test {{flags}}

# The tests, the lint and a few planted bugs, as CI runs them
ci:
    .ci/run

# Also run the tests that take too long for scripts/test
test-slow *args:
    scripts/test-slow {{args}}

# Test the package on whole Debian machines, with reboots, power cuts and KVM
test-machines *args:
    scripts/test-machines {{args}}

# Check format, vet, linter and generated code
lint:
    scripts/lint

# Format the Go code
fmt:
    scripts/fmt

# Make the protobuf code again (--check: fail when it is stale)
generate *args:
    scripts/generate {{args}}

# Get QEMU, a kernel and our guest (--check: only say what is there)
setup *args:
    scripts/setup {{args}}

# Build the programs into ./bin
build:
    scripts/build

# A three-node cluster on this machine, to play with
dev-cluster *flags: build
    bin/blixard cluster dev {{flags}}

# Run the benchmarks (docs/dev/benchmarks.md)
bench pattern=".":
    scripts/bench {{pattern}}

# The simulator for so many hours, with a report (or: double [SEEDS])
soak *args:
    scripts/soak {{args}}

# Random faults against the real programs (docs/dev/torture.md)
torture *args:
    scripts/torture {{args}}

# Plant every known bug, and see who finds it (--few: what CI plants)
mutants *args:
    scripts/mutants {{args}}

# One seed of the simulator, in words
sim seed="1":
    go test ./sim -seed={{seed}} -v
