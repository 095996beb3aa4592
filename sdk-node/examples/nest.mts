import { Controller, Get, Module } from '@nestjs/common'
import { NestFactory } from '@nestjs/core'
import { Lifecycle } from 'folkmoot'
import { z } from 'zod'

const Settings = z.object({ greeting: z.string() })

const lifecycle = new Lifecycle('catalog', { config: Settings })
await lifecycle.load()

@Controller()
class GreetingController {
  constructor(private readonly lifecycle: Lifecycle<z.infer<typeof Settings>>) {}

  @Get()
  greet(): string {
    return this.lifecycle.config.greeting
  }
}

@Module({ controllers: [GreetingController], providers: [{ provide: Lifecycle, useValue: lifecycle }] })
class AppModule {}

const app = await NestFactory.create(AppModule)
await app.listen(process.env.PORT ?? 8080, process.env.HOST ?? '0.0.0.0')
await lifecycle.serve(app.getHttpServer())
await app.close()
