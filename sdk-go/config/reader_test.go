package config

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/internal/cachefiles"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

func TestCF4_CF17_APublisherWaitsForTheReaderAndRollsBackItsRejection(t *testing.T) {
	w := newWorld(t)
	reader := w.watch("a", WithDefaults(shop{Size: 1}), WithValidator(refuseBadSize))
	next, stop := iter.Pull(reader.Events(t.Context()))
	defer stop()
	next()

	w.run("config set shop size 2 --wait")
	change, _ := next()
	equal(t, []int{change.Old.Size, change.New.Size}, []int{1, 2})
	equal(t, change.ChangedPaths, []string{"size"})

	contains(t, w.refused("config set shop size many --rollback-on-reject"), "expected an integer")
	contains(t, w.refused("config set shop size 13 --rollback-on-reject"), "pool refuses {Size:13")
	equal(t, w.run("config get shop size"), "2")
	equal(t, reader.Current().Size, 2)

	w.client.Close()
	equal(t, reader.IsStale(), true)
	w.eventually("the end of the report", func() bool { return w.run("get config/shop/readers/ --prefix") == "" })
}

func TestCF12_AnEmptyNamespaceAndUnusedItemsAreLogged(t *testing.T) {
	w := newWorld(t)
	w.watch("a")
	for _, name := range []string{"sise", "size"} {
		output, err := w.command("config set shop --wait", name, "2").CombinedOutput()
		must(t, err)
		equal(t, strings.Contains(string(output), "no reader uses"), name == "sise")
	}
	equal(t, strings.Count(w.logged(), "namespace has no items"), 1)
	contains(t, w.logged(), "unused=sise")
}

func TestCF12_AMistypedNameIsRejectedUntilARetry(t *testing.T) {
	w := newWorld(t)
	w.run("config set shop _.json", `{"size": 5}`)
	reader := w.watch("a")

	contains(t, w.refused(`config set shop _.json {"sise":6} --wait`), "removes a value in use")
	equal(t, reader.Current().Size, 5)
	w.run("config retry shop --wait")
	equal(t, reader.Current().Size, 0)
}

func TestCF23_ARejectingCallbackReturnsToTheLastGoodValueAlsoAfterARestart(t *testing.T) {
	w := newWorld(t)
	calls := make(chan string, 10)
	options := []Option{WithCacheDir(t.TempDir()), WithOnChange(func(_ context.Context, old, next *shop) error {
		calls <- fmt.Sprint(old, next)
		if next.Size == badSize {
			panic("no such pool")
		}
		return nil
	})}
	w.run("config set shop size 1")
	reader := w.watch("a", options...)
	equal(t, len(calls), 1)

	contains(t, w.refused("config set shop size 13 --wait"), "no such pool")
	equal(t, []string{<-calls, <-calls, <-calls}, []string{"<nil> &{1 }", "&{1 } &{13 }", "&{13 } &{1 }"})
	reader.Close()

	w.watch("a", options...)
	equal(t, <-calls, "<nil> &{1 }")
	contains(t, *w.awaitReport("a", phaseStopped, 1).Rejection, "no such pool")
	w.run("config set shop size 2 --wait")
	equal(t, <-calls, "&{1 } &{2 }")
}

func TestCF6_CF23_AnInterruptedCallbackNeitherAcceptsNorRejects(t *testing.T) {
	w := newWorld(t)
	cache := diskCache{dir: t.TempDir(), namespaces: []string{"shop"}}
	w.run("config set shop size 1")
	reader := w.watch("a", WithCacheDir(cache.dir), manualChecks(nil))
	w.run("config set shop size 2")
	equal(t, w.awaitReport("a", phaseChecking, 1).Revision, 0)

	reader.Close()
	equal(t, cache.read().layers, layers{"shop": {"size": "1"}})
	equal(t, w.run("get config/shop/head.state --print-value-only"), "{}")
}

func TestCF4_CF9_ANewReaderFallsBackAcrossNamespacesOrFails(t *testing.T) {
	w := newWorld(t)
	options := []Option{WithExtends("base"), WithOnChange(refuseBadSize)}
	w.run("config set base size 1")
	running := w.watch("a", options...)
	w.refused("config set base size 13 --wait")

	late := w.watch("b", options...)
	w.expectStart(late, Fallback, 1)
	running.Close()
	late.Close()

	w.eventually("the end of the reports", func() bool { return w.run("get config/shop/readers/ --prefix") == "" })
	w.expectStart(w.watch("c", options...), Fallback, 1)

	// A plain put has no fallback.
	w.run("put config/base/items/other 1")
	_, err := w.tryWatch("d", options...)
	failsWith(t, err, folkmoot.ErrRejected, "pool refuses")
}

func TestCF8_ARolloutReachesOnlyItsReaders(t *testing.T) {
	w := newWorld(t)
	w.run("config set shop size 1")
	inZone := WithLabels(map[string]string{"zone": "eu"})
	selected := w.watch("a", inZone)
	other := w.watch("b")

	w.run("config set shop size 2 --label zone=eu --wait")
	equal(t, []int{selected.Current().Size, other.Current().Size}, []int{2, 1})
	w.expectStart(w.watch("c", inZone, WithPassive()), Live, 1)
	w.run("config abort shop --wait")
	equal(t, selected.Current().Size, 1)

	w.run("config delete shop size --label id=b --wait")
	equal(t, []int{selected.Current().Size, other.Current().Size}, []int{1, 0})
	w.run("config promote shop --wait")
	equal(t, selected.Current().Size, 0)
}

func TestCF8_AReaderInARolloutStopsALaterReleaseForAll(t *testing.T) {
	w := newWorld(t)
	w.run("config set shop size 1")
	w.run("config set shop other 1 --label id=a")
	reader := w.watch("a", WithOnChange(refuseBadSize))

	w.run("config set shop size", fmt.Sprint(badSize))
	awaitEvent(t, reader, Rejected)
	w.eventually("the failure of the release for all", func() bool {
		state, err := store.Of(w.client).Get(w.Context(), "config/shop/head.state")
		return err == nil && readFindings(firstOf(state.Kvs)).hasFailure()
	})
}

func TestCF24_ASecretWaitsForItsKeyAndIsInNoCacheOrReport(t *testing.T) {
	w := newWorld(t)
	const secret = "hunter2-canary"
	dir := t.TempDir()
	schema := filepath.Join(dir, "schema")
	key := filepath.Join(dir, "key")
	must(t, os.WriteFile(schema, []byte(`{"properties": {"password": {"writeOnly": true}}}`), 0o600))
	w.run("config schema set shop", schema)
	w.run("config set shop password", secret)
	reader := w.watch("a", WithCacheDir(dir), WithAgeKeyFile(key), WithOnChange(refuseBadSize))

	w.run("config recipients set shop", w.run("config keygen", key+".new"))
	failsWith(t, awaitEvent(t, reader, Rejected).Err, folkmoot.ErrInvalidConfig, "key file cannot be used")
	must(t, os.Rename(key+".new", key))
	w.awaitReport("a", phaseSettled, 3)
	equal(t, reader.Current().Password, secret)

	contains(t, w.refused("config set shop size 13 --wait"), "change callback; the details may")
	cache := diskCache{dir: dir, namespaces: []string{"shop"}}
	contains(t, cache.read().layers["shop"]["password"], ciphertextMark)
	lacks(t, readOnlyMatch(t, dir+"/*/shop.json")+w.run("get config/shop/readers/ --prefix"), "canary")

	_, err := w.tryWatch("b", WithAgeKeyFile(key), WithValidator(func(context.Context, *shop, *shop) error { panic(secret) }))
	failsWith(t, err, folkmoot.ErrRejected, "validator: panic: "+secret)
	_, err = Watch[struct{ Password net.IP }](t.Context(), w.client, "shop", WithAgeKeyFile(key))
	failsWith(t, err, folkmoot.ErrInvalidConfig, secret)
}

func TestC22_AnEnvironmentHasItsOwnValuesSecretsAndCache(t *testing.T) {
	w := newWorld(t)
	dir := t.TempDir()
	schema, key := filepath.Join(dir, "schema"), filepath.Join(dir, "key")
	must(t, os.WriteFile(schema, []byte(`{"properties": {"password": {"writeOnly": true}}}`), 0o600))
	recipient := w.run("config keygen", key)
	timeout := WithInitialTimeout(time.Minute)
	watch := func(client *folkmoot.Client, environment string) (*Reader[shop], error) {
		client, err := client.InEnvironment(environment)
		must(t, err)
		return Watch[shop](t.Context(), client, "shop", WithCacheDir(dir), WithAgeKeyFile(key), WithPassive(), timeout)
	}
	expectOwnValues := func(client *folkmoot.Client) {
		for _, environment := range []string{"", "prod"} {
			reader, err := watch(client, environment)
			must(t, err)
			equal(t, reader.Current().Password, "of "+environment)
			reader.Close()
		}
	}
	for _, environment := range []string{"", "prod"} {
		w.run("config set shop password", "of "+environment, "--schema", schema, "--recipients", recipient,
			"--environment="+environment)
	}
	expectOwnValues(w.client)

	_, err := watch(w.client, "prdo")
	must(t, err)
	contains(t, w.logged(), `check its name" namespace=shop environment=prdo`)

	const item = "config/shop/items/password"
	w.run("put .folkmoot/environments/staging/"+item, w.run("get --print-value-only", item))
	_, err = watch(w.client, "staging")
	failsWith(t, err, folkmoot.ErrInvalidConfig, "not encrypted for this environment")

	w.member.Stop()
	timeout = WithInitialTimeout(time.Millisecond)
	expectOwnValues(w.connect(folkmoot.WithLazyConnect()))
}

func TestCF24_AnErrorStaysInTheProcessOnceTheConfigurationHasHadASecret(t *testing.T) {
	w := newWorld(t)
	schema := filepath.Join(t.TempDir(), "schema")
	must(t, os.WriteFile(schema, []byte(`{"properties": {"password": {"writeOnly": true}}}`), 0o600))
	w.run("config set base password hunter2 --schema", schema)
	w.watch("a", WithExtends("base"), WithOnChange(refuseBadSize))

	w.run("config delete-namespace base --force")
	w.run("config set shop size 1 --wait")
	contains(t, w.refused("config set shop size 13 --wait"), "see the application's log")

	contains(t, w.run("get config/shop/head.state"), "rejected by the change callback")
	lacks(t, w.run("get config/ --prefix"), "pool refuses")
	contains(t, w.logged(), "pool refuses {Size:13")
}

func TestCF24_NoReaderStartsWithAPurgedSecret(t *testing.T) {
	w := newWorld(t)
	schema := filepath.Join(t.TempDir(), "schema")
	must(t, os.WriteFile(schema, []byte(`{"properties": {"password": {"writeOnly": true}}}`), 0o600))
	w.run("config set shop _.yaml --schema", schema, "{size: 1, password: first}")
	w.watch("a", WithValidator(refuseBadSize))
	w.run("config set shop _.yaml", "{size: 13, password: second}")
	w.expectStart(w.watch("b", WithValidator(refuseBadSize)), Fallback, 1)

	w.run("config purge shop")
	_, err := w.tryWatch("c", WithValidator(refuseBadSize))
	failsWith(t, err, folkmoot.ErrRejected, "pool refuses")
}

func TestCF6_CF18_RightsDecideOnReportsAndADenialIsNoOutage(t *testing.T) {
	w := newWorld(t)
	w.run("config set shop size 1")
	for _, user := range []string{"root", "reporter", "viewer", "stranger"} {
		w.run("user add", user+":password")
		w.run("role add", user)
		w.run("user grant-role", user, user)
	}
	w.run("role permit reporter --config shop --config-report shop")
	w.run("role grant-permission viewer read config/shop/items/ --prefix")
	w.run("auth enable")
	w.login = []string{"--user", "root:password"}
	become := func(user string) { w.client = w.connect(folkmoot.WithCredentials(user, "password")) }

	cache := WithCacheDir(t.TempDir())
	become("viewer")
	viewer := w.watch("a", cache, WithOnChange(refuseBadSize), WithRollingRestart(RollingRestart{Percent: 50, Limit: time.Millisecond}))
	become("reporter")
	w.watch("b")
	w.run("config set shop size 2 --wait")
	w.awaitSize(viewer, 2)
	equal(t, strings.Count(w.logged(), "user may not report"), 1)

	become("stranger")
	_, err := w.tryWatch("c", cache)
	failsWith(t, err, folkmoot.ErrPermissionDenied, "config/shop/items/")

	// The states outlast the user that has recorded them.
	w.refused("config set shop size many --wait")
	w.run("user delete reporter")
	become("root")
	w.expectStart(w.watch("d"), Fallback, 2)
}

func TestC14_CF5_CF6_ReadersOutlastAnOutageAndStartDuringIt(t *testing.T) {
	type outage struct {
		length   time.Duration
		isSilent bool
	}
	outages := []outage{{}}
	if os.Getenv("FOLKMOOT_NIGHTLY") == "1" {
		outages = append(outages, outage{2 * reportTTL, false}, outage{2 * reportTTL, true}, outage{5 * time.Minute, false})
	}
	for _, outage := range outages {
		t.Run(fmt.Sprint(outage.length, " silent=", outage.isSilent), func(t *testing.T) {
			w := newWorld(t)
			cache := WithCacheDir(t.TempDir())
			w.run("config set shop size 1")
			running := w.watch("a", cache, oneAtATime, WithOnChange(refuseBadSize))

			before := w.awaitReport("a", phaseSettled, 1).key
			end := w.member.Start
			if outage.isSilent {
				w.member.Pause()
				end = w.member.Resume
			} else {
				w.member.Stop()
			}
			awaitEvent(t, running, Stale)
			w.client = w.connect(folkmoot.WithLazyConnect())
			late := w.watch("b", cache, WithInitialTimeout(time.Millisecond))
			w.expectStart(late, DiskCache, 1)
			equal(t, late.IsStale(), true)
			time.Sleep(outage.length)

			end()
			if outage.length > reportTTL {
				w.eventually("a new report", func() bool {
					reports, _, _ := readReports(t.Context(), store.Of(w.client), "shop")
					return slices.ContainsFunc(reports, func(r *report) bool { return r.ID == "a" && r.key != before })
				})
				equal(t, w.run("get", before), "")
			}
			w.run("config set shop size 2 --wait --min-readers 2")
			for _, reader := range []*Reader[shop]{running, late} {
				w.expectStart(reader, Live, 2)
				w.eventually("a fresh reader", func() bool { return !reader.IsStale() })
			}
		})
	}
}

func TestCF17_AReaderReportsAgainAfterTheLossOfItsLease(t *testing.T) {
	w := newWorld(t)
	w.watch("a")
	w.member.LoseSessionOf(w.awaitReport("a", phaseSettled, 0).key)
	w.awaitReport("a", phaseSettled, 0)
}

func TestCF6_TheCommandLineAndGoShareACache(t *testing.T) {
	w := newWorld(t)
	fromGo := t.TempDir()
	fromRust := t.TempDir()
	const printSize = "config exec shop --once --prefix SHOP_ --profile prod --cache-dir"
	w.run("config set shop size 1")
	w.watch("a", WithCacheDir(fromGo), WithProfiles("prod")).Close()
	w.startRustReader("--profile", "prod", "--cache-dir", fromRust)
	w.awaitReport("rust", phaseSettled, 1)

	w.run("put config/shop/items/broken.json {")
	equal(t, w.run(printSize, fromGo, "--", "printenv", "SHOP_SIZE"), "1")
	w.expectStart(w.watch("a", WithCacheDir(fromRust), WithProfiles("prod")), DiskCache, 1)
}

func TestCF28_ANewReaderTellsAnotherStoreFromADeletion(t *testing.T) {
	w := newWorld(t)
	dir := t.TempDir()
	const printSize = "config exec shop --once --prefix SHOP_ --cache-dir"
	w.run("put unrelated 1")
	w.run("config set shop size 1")
	w.watch("a", WithCacheDir(dir)).Close()
	w.run("config delete-namespace shop --force")
	cache := diskCache{dir: dir, namespaces: []string{"shop"}, endpoints: []string{w.member.Endpoint()}}
	entry := cache.read()
	equal(t, w.run(printSize, dir, "--", "sh", "-c", "echo size=$SHOP_SIZE"), "size=")

	// This store had no such namespace at the revision of the cache.
	entry.revision = 2
	must(t, cache.write(entry))
	equal(t, w.run(printSize, dir, "--", "printenv", "SHOP_SIZE"), "1")
	w.expectStart(w.watch("a", WithCacheDir(dir)), DiskCache, 1)
}

func TestCF1_PlainKeysAreItems(t *testing.T) {
	w := newWorld(t)
	w.run("put /app/ folder")
	w.run("put /app/db", "")
	w.run("put /app/db/port 5432")
	reader, err := Watch[map[string]map[string]int](t.Context(), w.client, "/app/")
	must(t, err)
	equal(t, *reader.Current(), map[string]map[string]int{"db": {"port": 5432}})
}

func TestC8_BadOptionsAreNamed(t *testing.T) {
	w := newWorld(t)
	for part, option := range map[string]Option{
		"option is nil":   nil,
		"WithValidator":   WithValidator[shop](nil),
		"WithOnChange":    WithOnChange(func(context.Context, *int, *int) error { return nil }),
		"WithDefaults":    WithDefaults(&shop{}),
		"contain a slash": WithExtends("a/b"),
		"profile":         WithProfiles("a,b"),
		"reserved":        WithLabels(map[string]string{"id": "x"}),
		"too long":        WithLabels(map[string]string{"x": strings.Repeat("x", identityBytesMax)}),
		"debounce":        WithDebounce(-1),
		"percent=0":       WithRollingRestart(RollingRestart{}),
		"limit=0s":        WithRollingRestart(RollingRestart{Percent: 1}),
		"change callback": oneAtATime,
	} {
		_, err := w.tryWatch("a", option)
		failsWith(t, err, folkmoot.ErrInvalidArgument, part)
	}
	_, err := Watch[shop](t.Context(), nil, "shop")
	failsWith(t, err, folkmoot.ErrInvalidArgument, "client")
}

func TestCF4_AValidatorHasFiveSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refuse := func(context.Context, string) (net.Conn, error) { return nil, errors.New("refused") }
		client, err := folkmoot.Connect(t.Context(),
			folkmoot.WithEndpoints("127.0.0.1:1"), folkmoot.WithLazyConnect(), folkmoot.WithDialer(refuse))
		must(t, err)
		defer client.Close()

		sleep := WithValidator(func(_ context.Context, _, next *time.Duration) error {
			time.Sleep(*next)
			return nil
		})
		checked, err := newSettings(store.Of(client), "shop", []Option{sleep})
		must(t, err)
		l, err := newLoader[time.Duration](checked)
		must(t, err)
		defer l.tasks.running.Wait()

		must(t, l.runValidator(t.Context(), nil, new(validationMax-time.Millisecond)))
		for range validatorsMax {
			contains(t, fmt.Sprint(l.runValidator(t.Context(), nil, new(time.Minute))), "timed out")
		}
		contains(t, fmt.Sprint(l.runValidator(t.Context(), nil, new(time.Second))), "still run")
	})
}

func TestCF5_TheGaugesShowTheReleaseAndAnOutage(t *testing.T) {
	w := newWorld(t)
	collector := sdkmetric.NewManualReader()
	w.client = w.connect(folkmoot.WithMeterProvider(sdkmetric.NewMeterProvider(sdkmetric.WithReader(collector))))
	gauge := func(name string) float64 {
		var collected metricdata.ResourceMetrics
		must(t, collector.Collect(t.Context(), &collected))
		metrics := collected.ScopeMetrics[0].Metrics
		index := slices.IndexFunc(metrics, func(m metricdata.Metrics) bool { return m.Name == name })
		for _, point := range metrics[index].Data.(metricdata.Gauge[float64]).DataPoints {
			if namespace, _ := point.Attributes.Value("name"); namespace.AsString() == "metered" {
				return point.Value
			}
		}
		return -1
	}

	// The metrics cover the whole process, so this test needs a namespace of its own.
	w.watch("a", WithExtends("metered"))
	w.run("config set metered size 1 --wait")
	equal(t, gauge("folkmoot.config.release"), 1)
	equal(t, gauge("folkmoot.config.stale"), 0)
	w.member.Stop()
	w.eventually("a stale reader", func() bool { return gauge("folkmoot.config.stale") == 1 })
}

func TestCF4_ANamespaceThatOutgrowsItsViewIsRejectedAndFollowedAgain(t *testing.T) {
	if os.Getenv("FOLKMOOT_NIGHTLY") != "1" {
		t.Skip("set FOLKMOOT_NIGHTLY=1")
	}
	w := newWorld(t)
	reader := w.watch("a")
	filler := strings.Repeat("x", 1<<20)
	for index := range store.Of(w.client).ViewBytesMax()/len(filler) + 1 {
		_, err := w.client.KV().Put(t.Context(), fmt.Sprint("config/shop/head.filler/", index), filler)
		must(t, err)
	}
	failsWith(t, awaitEvent(t, reader, Rejected).Err, folkmoot.ErrInvalidConfig, "limit")

	w.run("del config/shop/head.filler/ --prefix")
	w.run("config set shop size 2 --wait")
}

func TestCF6_AFailedStartNamesATruncatedCache(t *testing.T) {
	w := newWorld(t)
	dir := t.TempDir()
	must(t, cachefiles.Replace(filepath.Join(dir, "1"), "shop.json", []byte(`{"format":`)))
	w.member.Stop()
	_, err := w.tryWatch("a", WithCacheDir(dir), WithInitialTimeout(pollInterval))
	failsWith(t, err, folkmoot.ErrUnavailable, "cache cannot be used: file is truncated")
}
