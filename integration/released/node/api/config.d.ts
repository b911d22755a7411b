import type { Definition } from './job.js';
type Section = Record<string, unknown>;
/** Settings in the format of jetbox.yaml. */
export interface Config extends Section {
    subjects?: Section[];
    schedules?: Section[];
    worker?: Section & {
        handlers?: Section[];
    };
}
interface Settings {
    concurrency?: number | Record<string, number>;
    config?: Config;
}
/** Translates the jobs to the daemon's configuration, and adds them to the user's. The daemon validates it. */
export declare function configure<Tx>(jobs: Definition<Tx>[], { concurrency, config }: Settings, pool: number): Config;
export {};
