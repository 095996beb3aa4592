// Compares the latency of three members of Folkmoot, etcd, ZooKeeper and Consul, with a delay between the members.
// page.md.in describes the method.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"runtime/debug"
	"strings"
	"syscall"
	"time"
)

const (
	fullDuration = time.Minute
	// Each request of a load has a sample in memory.
	requestsMax = 10_000_000
	// Rare garbage collections keep the clients out of the tail of the latency.
	gcPercent = 800

	// The program starts itself twice, and this variable selects the role of the child.
	roleVariable = "FOLKMOOT_PEERS_ROLE"
	roleClients  = "clients"
	roleRelay    = "relay"
)

const usage = `Compare the latency of three members of Folkmoot, etcd, ZooKeeper and Consul

Example, for the reads of two binaries:
  peers --systems folkmoot --folkmoot ./old,./new --workloads read --followers --duration 10s

Options:`

var (
	systemNames   = flag.String("systems", "folkmoot,etcd,zookeeper,consul", "systems to measure")
	folkmootPaths = flag.String("folkmoot", "folkmoot", "binaries of Folkmoot, separated by commas")
	etcdPath      = flag.String("etcd", "etcd", "binary of etcd")
	consulPath    = flag.String("consul", "consul", "binary of Consul")
	zookeeperPath = flag.String("zookeeper", "/usr/share/java/zookeeper.jar", "class path of ZooKeeper")
	workloadNames = flag.String("workloads", "write,read", "workloads to measure")
	writeRate     = flag.Int("write-rate", 500, "writes per second")
	readRate      = flag.Int("read-rate", 1000, "reads per second")
	duration      = flag.Duration("duration", fullDuration, "length of each measurement")
	warmUp        = flag.Duration("warm-up", 3*time.Second, "load before each measurement")
	jvmWarmUp     = flag.Duration("jvm-warm-up", 20*time.Second, "load before each measurement of ZooKeeper")
	roundTrip     = flag.Duration("round-trip", 2*time.Millisecond, "delay between two members, half in each direction")
	followersOnly = flag.Bool("followers", false, "connect the clients to the followers only")
	dataDir       = flag.String("data-dir", "/var/tmp", "folder for the temporary data of the members, on a disk")
	pagePath      = flag.String("out", "", "write the page to this file")
	buildName     = flag.String("build", "", "description of Folkmoot's build, for the page")
)

func main() {
	log.SetFlags(0)
	log.SetPrefix("peers: ")
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, usage)
		flag.PrintDefaults()
	}
	flag.Parse()
	if flag.NArg() > 0 {
		log.Fatalf("unexpected argument, see --help argument=%q", flag.Arg(0))
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT)
	defer stop()

	var err error
	switch os.Getenv(roleVariable) {
	case roleRelay:
		err = relay(*roundTrip / 2)
	case roleClients:
		err = compare(ctx)
	default:
		os.Exit(runIsolated(ctx))
	}
	if ctx.Err() != nil {
		log.Fatal("interrupted")
	}
	if err != nil {
		log.Fatal(err)
	}
}

// self returns a command that runs this program in another role, with the same flags.
func self(ctx context.Context, role string) *exec.Cmd {
	command := exec.CommandContext(ctx, "/proc/self/exe", os.Args[1:]...)
	command.Args[0] = os.Args[0]
	command.Env = append(os.Environ(), roleVariable+"="+role)
	command.Stdout = os.Stdout
	command.Stderr = os.Stderr
	return command
}

// runIsolated runs the comparison in a new network namespace, and returns its exit code.
func runIsolated(ctx context.Context) int {
	// The kernel sends Pdeathsig when the parent's thread ends.
	runtime.LockOSThread()
	attributes := &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGTERM}
	if os.Geteuid() != 0 {
		attributes.Cloneflags |= syscall.CLONE_NEWUSER
		attributes.UidMappings = []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}}
		attributes.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}}
	}

	command := self(ctx, roleClients)
	command.SysProcAttr = attributes
	command.Cancel = func() error { return command.Process.Signal(syscall.SIGTERM) }
	if err := command.Run(); command.ProcessState == nil {
		log.Fatalf("cannot create a network namespace, run as root or allow user namespaces: %v", err)
	}
	return command.ProcessState.ExitCode()
}

func selectSystems() ([]system, error) {
	var systems []system
	for name := range strings.SplitSeq(*systemNames, ",") {
		switch name {
		case "folkmoot":
			paths := strings.Split(*folkmootPaths, ",")
			for _, path := range paths {
				selected := folkmoot(path)
				if len(paths) > 1 {
					selected.name = path
				}
				systems = append(systems, selected)
			}
		case "etcd":
			systems = append(systems, etcd(*etcdPath))
		case "zookeeper":
			systems = append(systems, zookeeper(*zookeeperPath))
		case "consul":
			systems = append(systems, consul(*consulPath))
		default:
			return nil, fmt.Errorf("unknown system, use folkmoot, etcd, zookeeper or consul system=%q", name)
		}
	}
	return systems, nil
}

func selectWorkloads() ([]workload, error) {
	known := map[string]workload{
		"write": {"Writes", *writeRate, client.write},
		"read":  {"Consistent reads", *readRate, checkedRead},
	}

	var workloads []workload
	for name := range strings.SplitSeq(*workloadNames, ",") {
		load, found := known[name]
		if !found {
			return nil, fmt.Errorf("unknown workload, use write or read workload=%q", name)
		}
		longest := max(*duration, warmUpFactor*max(*warmUp, *jvmWarmUp))
		if load.rate > requestsMax || load.requests(*duration) < 1 || load.requests(longest) > requestsMax {
			return nil, fmt.Errorf("a load needs 1 to %d requests, change its rate or duration workload=%s", requestsMax, name)
		}
		workloads = append(workloads, load)
	}
	return workloads, nil
}

func compare(ctx context.Context) error {
	if min(*duration, *warmUp, *jvmWarmUp, *roundTrip) < 0 {
		return errors.New("a duration is negative, see --help")
	}
	systems, err := selectSystems()
	if err != nil {
		return err
	}
	workloads, err := selectWorkloads()
	if err != nil {
		return err
	}
	page, err := newPage(systems, workloads)
	if err != nil {
		return err
	}

	debug.SetGCPercent(gcPercent)
	network, err := newNetwork(ctx)
	if err != nil {
		return err
	}
	if page.IdleRoundTrip, err = network.probe(ctx, idleProbing); err != nil {
		return err
	}
	log.Printf("round trip between idle members: %s", millis(page.IdleRoundTrip))

	for _, system := range systems {
		results, err := measureSystem(ctx, network, system, workloads)
		if err != nil {
			return fmt.Errorf("%s: %w", system.name, err)
		}
		page.add(results)
	}
	return page.write()
}
