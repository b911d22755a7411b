import type { Definition, Rule } from './types.js';
type Section = Record<string, unknown>;
export interface Config extends Section {
    subjects?: Section[];
    schedules?: Section[];
    worker?: Section & {
        handlers?: Section[];
    };
}
export declare function divide<Tx>(jobs: Definition<Tx>[], concurrency: number | Record<string, number> | undefined, poolSize: number, selection: string[]): Record<string, number>;
export declare function configure<Tx>(jobs: Definition<Tx>[], groups: Record<string, Rule>, calls: Record<string, number>, config: Config | undefined): Config;
export declare function withOptionNames(message: string, config?: Config): string;
export {};
