import { mount } from 'svelte'
import './app.css'
import App from './App.svelte'
import { resume } from './lib/login'

void resume().finally(() => mount(App, { target: document.body }))
