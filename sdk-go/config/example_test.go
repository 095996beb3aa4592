package config_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"time"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/config"
)

// Publish the first value with "folkmoot config set shop connections 10".
func ExampleWatch() {
	type Settings struct {
		Connections int           `json:"connections" config:"required"`
		Shards      int           `json:"shards"`
		Timeout     time.Duration `json:"timeout"`
	}

	ctx := context.Background()
	client, err := folkmoot.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	settings, err := config.Watch[Settings](ctx, client, "shop",
		config.WithDefaults(Settings{Shards: 4, Timeout: 5 * time.Second}),
		config.WithValidator(func(_ context.Context, old, next *Settings) error {
			if old != nil && next.Shards != old.Shards {
				return errors.New("shards cannot change while the service runs")
			}
			return nil
		}))
	if err != nil {
		log.Fatal(err)
	}
	defer settings.Close()

	for event := range settings.Events(ctx) {
		if event.Kind == config.Changed {
			fmt.Println("connections:", event.New.Connections)
		}
	}
}

// This program also starts while the store is down. Try "folkmoot config set shop level debug --wait".
func ExampleWithOnChange() {
	type Settings struct{ Level slog.Level }

	ctx := context.Background()
	client, err := folkmoot.Connect(ctx, folkmoot.WithLazyConnect())
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	settings, err := config.Watch[Settings](ctx, client, "shop",
		config.WithCacheDir("/var/cache/shop"),
		config.WithOnChange(func(_ context.Context, _, next *Settings) error {
			slog.SetLogLoggerLevel(next.Level)
			return nil
		}))
	if err != nil {
		log.Fatal(err)
	}
	defer settings.Close()

	for range time.Tick(time.Second) {
		slog.Debug("still running")
	}
}
